package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func usesConsumerProtocol() bool {
	return os.Getenv("KAFKA_PROTOCOL") == "consumer"
}

// members runs one client for each name, until the stop file of the first name exists.
func members(group, topic string, names []string) {
	running, stop := context.WithCancel(context.Background())
	var all sync.WaitGroup
	for _, name := range names {
		all.Go(func() { member(running, group, topic, name) })
		// This spreads the heartbeats and commits of the members over their intervals.
		time.Sleep(50 * time.Millisecond)
	}
	fmt.Fprintln(os.Stderr, "subscribed")
	for !exists(names[0] + ".stop") {
		time.Sleep(20 * time.Millisecond)
	}
	stop()
	all.Wait()
}

func member(running context.Context, group, topic, name string) {
	client := connect(memberOptions(group, topic, name)...)
	defer client.Close()
	for running.Err() == nil {
		fetches := client.PollFetches(running)
		if running.Err() == nil {
			check(fetches.Err())
		}
		for _, record := range fetches.Records() {
			report(name, "read", record.Topic, record.Partition, record.Offset)
		}
		client.AllowRebalance()
	}
}

func memberOptions(group, topic, name string) []kgo.Opt {
	options := []kgo.Opt{
		kgo.ClientID(name),
		kgo.ConsumerGroup(group),
		kgo.ConsumeTopics(topic),
		kgo.BlockRebalanceOnPoll(),
		kgo.OnPartitionsAssigned(onChange(name, "assigned")),
		kgo.OnPartitionsRevoked(onChange(name, "revoked")),
		kgo.OnPartitionsLost(onChange(name, "lost")),
	}
	if usesConsumerProtocol() {
		options = append(options, kgo.ServerSideBalancer())
	} else {
		// librdkafka's defaults do not include the default of franz-go.
		options = append(options, kgo.Balancers(kgo.RangeBalancer()))
	}
	if strings.HasPrefix(topic, "^") {
		options = append(options, kgo.ConsumeRegex())
	}
	if instance := os.Getenv("KAFKA_INSTANCE"); instance != "" {
		options = append(options, kgo.InstanceID(instance))
	}
	return options
}

func onChange(name, kind string) func(context.Context, *kgo.Client, map[string][]int32) {
	return func(_ context.Context, client *kgo.Client, topics map[string][]int32) {
		// This replaces the default callback, which also only logs a failed commit.
		if kind == "revoked" && len(topics) > 0 {
			if err := client.CommitUncommittedOffsets(context.Background()); err != nil {
				log.Print(err)
			}
		}
		for topic, partitions := range topics {
			for _, partition := range partitions {
				report(name, kind, topic, partition, -1)
			}
		}
	}
}

func report(name, kind, topic string, partition int32, offset int64) {
	fmt.Printf("%d %s %s %s/%d %d\n", time.Now().UnixMicro(), name, kind, topic, partition, offset)
}

func tick(topic, partitions, period string) {
	count, err := strconv.Atoi(partitions)
	check(err)
	interval, err := time.ParseDuration(period)
	check(err)
	client := connect(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ManualFlushing())
	ctx := context.Background()
	for range time.Tick(interval) {
		for partition := range count {
			record := &kgo.Record{Topic: topic, Partition: int32(partition), Value: []byte("tick")}
			client.Produce(ctx, record, func(_ *kgo.Record, err error) { check(err) })
		}
		check(client.Flush(ctx))
	}
}
