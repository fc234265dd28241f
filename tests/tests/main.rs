//! End-to-end tests of Quipu's guarantees on real processes on loopback, with one file per
//! guarantee, built as one program.

mod availability;
mod bad_groups;
mod bad_input;
mod bad_kafka;
mod bad_start;
mod catch_up;
mod compaction;
mod crash_points;
mod damage;
mod dead_letters;
mod disk_guard;
mod durability;
mod elasticity;
mod full_disk;
mod groups;
mod idle_connections;
mod kafka_groups;
mod kafka_port;
mod lab;
mod many_partitions;
mod membership;
mod nothing_dropped;
mod operator;
mod power_loss;
mod rebuild;
mod recover;
mod reference;
mod restarts;
mod retention;
mod security;
mod strangers;
mod trace;
mod tutorial;
mod typed_examples;
mod wrong_clock;
