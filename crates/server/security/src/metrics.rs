//! All metrics of this crate. The label `account` has at most 100 values besides `__other`.

use std::time::Duration;

use metrics::{Unit, counter, describe_counter, describe_gauge, gauge};
use quipu_access::Limit;
use quipu_node::metrics::OTHER;

const QUOTA_DELAYED: &str = "quipu_quota_delayed_total";
const QUOTA_REJECTED: &str = "quipu_quota_rejected_total";
const JWT_CHECKS: &str = "quipu_jwt_signature_checks_total";
const KEY_FETCHES: &str = "quipu_issuer_key_fetches_total";
const ISSUERS_FAILING: &str = "quipu_issuers_failing";
const AUDIT_RECORDS: &str = "quipu_audit_records_total";
const AUDIT_LOST: &str = "quipu_audit_lost_records_total";
const AUDIT_WAITING: &str = "quipu_audit_waiting_bytes";
const AUDIT_FULL: &str = "quipu_audit_full";
const AUDIT_STALLED: &str = "quipu_audit_stalled_seconds";

/// Registers descriptions; call once after the recorder is installed.
pub fn describe() {
    describe_jwts();
    describe_quotas();
    describe_audit();
}

fn describe_quotas() {
    describe_counter!(
        QUOTA_DELAYED,
        Unit::Count,
        "Requests that had to wait because of a quota, by account (user:NAME or tenant:NAME; only the \
         first 100 have their own label) and quota: publish, fetch, requests."
    );
    describe_counter!(
        QUOTA_REJECTED,
        Unit::Count,
        "Requests that waited too long for a quota and connections above one, by account and quota."
    );
    for name in [QUOTA_DELAYED, QUOTA_REJECTED] {
        counter!(name, "account" => OTHER, "quota" => Limit::Requests.name()).increment(0);
    }
}

fn describe_audit() {
    describe_counter!(
        AUDIT_RECORDS,
        Unit::Count,
        "Audit records that the node stored, by kind: login, denial, admin, access, publish, read, \
         commit, rewind, node, lost."
    );
    describe_counter!(
        AUDIT_LOST,
        Unit::Count,
        "Audit records and offset ranges that the node could not store."
    );
    describe_gauge!(
        AUDIT_WAITING,
        Unit::Bytes,
        "Audit records in the node's file that are not yet in the topic __audit. The limit is \
         audit.file-bytes."
    );
    describe_gauge!(
        AUDIT_FULL,
        Unit::Count,
        "1 while the node's audit file is full or cannot be written."
    );
    describe_gauge!(
        AUDIT_STALLED,
        Unit::Seconds,
        "For how long the node has failed to append its audit records to the topic __audit."
    );

    counter!(AUDIT_RECORDS, "kind" => "admin").increment(0);
    audit_lost(0);
    audit_waiting(0);
    set_audit_full(false);
    audit_stalled(Duration::ZERO);
}

pub(crate) fn audit_recorded(kind: quipu_audit::Kind) {
    counter!(AUDIT_RECORDS, "kind" => kind.to_string()).increment(1);
}

pub(crate) fn audit_lost(count: u64) {
    counter!(AUDIT_LOST).increment(count);
}

pub(crate) fn audit_waiting(bytes: usize) {
    gauge!(AUDIT_WAITING).set(bytes as f64);
}

pub(crate) fn set_audit_full(is_full: bool) {
    gauge!(AUDIT_FULL).set(u8::from(is_full));
}

/// Sets for how long the topic `__audit` has accepted no records.
pub(crate) fn audit_stalled(stalled_for: Duration) {
    gauge!(AUDIT_STALLED).set(stalled_for.as_secs_f64());
}

fn describe_jwts() {
    describe_counter!(
        JWT_CHECKS,
        Unit::Count,
        "JWTs whose signature was checked. A valid JWT is remembered, and not checked for each request."
    );
    describe_counter!(
        KEY_FETCHES,
        Unit::Count,
        "Attempts to fetch the keys of an issuer of JWTs, by result: ok, failed (the previous keys \
         stay in use)."
    );
    describe_gauge!(
        ISSUERS_FAILING,
        Unit::Count,
        "Issuers of JWTs whose keys this node could not fetch at its last attempt."
    );

    counter!(JWT_CHECKS).increment(0);
    for result in ["ok", "failed"] {
        counter!(KEY_FETCHES, "result" => result).increment(0);
    }
    issuers_failing(0);
}

/// Counts a request that has to wait because of a quota.
pub(crate) fn quota_delayed(account: String, limit: Limit) {
    counter!(QUOTA_DELAYED, "account" => account, "quota" => limit.name()).increment(1);
}

/// Counts a request or a connection that was rejected because of a quota.
pub(crate) fn quota_rejected(account: String, limit: Limit) {
    counter!(QUOTA_REJECTED, "account" => account, "quota" => limit.name()).increment(1);
}

/// Counts a JWT whose signature is checked.
pub(crate) fn jwt_checked() {
    counter!(JWT_CHECKS).increment(1);
}

/// Counts an attempt to fetch the keys of an issuer.
pub(crate) fn issuer_keys_fetched(is_ok: bool) {
    counter!(KEY_FETCHES, "result" => if is_ok { "ok" } else { "failed" }).increment(1);
}

/// Sets the number of issuers whose keys cannot be fetched.
pub(crate) fn issuers_failing(count: usize) {
    gauge!(ISSUERS_FAILING).set(count as f64);
}
