use quipu_tls::{Certificate, PeerNames};

use super::*;

const PAGE: &str = include_str!("../../../../../docs/formats/peer-frames.md");

/// A rejection of each kind, in the order of their numbers.
fn every_kind() -> Vec<Rejection> {
    let sender = NodeId::new(2);
    let receiver = NodeId::new(1);
    let theirs = ClusterId::from_bytes([2; 16]);
    let ours = ClusterId::from_bytes([1; 16]);
    let shard = ShardId::new(3);
    let name = PeerNames::of_cluster("test").node(&Certificate::default()).unwrap_err();
    let running = Process { address: "n2:9292".to_owned(), incarnation: Incarnation::new(4) };
    let second = Process { address: String::new(), incarnation: Incarnation::new(5) };

    vec![
        Rejection::Unknown { message: "NEW: a reason".to_owned() },
        Rejection::NotJoined,
        Rejection::WrongReceiver { expected: NodeId::new(3), found: receiver },
        Rejection::WrongResponder { expected: NodeId::new(3), found: sender },
        Rejection::SameProcess,
        Rejection::Duplicate(DuplicateNode { node: sender, running, second }),
        Rejection::WrongCluster { sender, theirs, receiver, ours },
        Rejection::NoCluster { sender, theirs: ClusterId::default(), ours },
        Rejection::NoMetadata { sender },
        Rejection::Conflict(IdentityConflict::Removed { node: sender }),
        Rejection::Conflict(IdentityConflict::OtherDirectory {
            node: sender,
            known: DirectoryId::from_bytes([7; 16]),
            given: DirectoryId::from_bytes([8; 16]),
        }),
        Rejection::Conflict(IdentityConflict::OldDirectory {
            node: sender,
            known: Incarnation::new(5),
            given: Incarnation::new(4),
        }),
        Rejection::TlsRequired,
        Rejection::CertificateOfOtherCluster(name.clone()),
        Rejection::CertificateOfNoNode(name),
        Rejection::CertificateOfOtherNode { certified: NodeId::new(3), claimed: sender },
        Rejection::ProposalNotAllowed { sender, shard },
        Rejection::CallNotAllowed { sender, kind: 2 },
        Rejection::NoReplica { sender, shard, replica: ReplicaId::new(40) },
    ]
}

/// How the page's row for a rejection must start.
fn row_start(rejection: &Rejection) -> String {
    let bytes = rejection.encode();
    let variant = if let Rejection::Conflict(_) = rejection {
        format!("{}, {}", bytes[0], bytes[1])
    } else {
        bytes[0].to_string()
    };

    let mut class = if rejection.is_final() { "final" } else { "temporary" }.to_owned();
    if rejection.is_wrong_address() {
        class += ", wrong address";
    }
    if rejection.is_duplicate() {
        class += ", duplicate";
    }
    if rejection.is_removal() {
        class += ", removal";
    }
    format!("| {variant} | {class} |")
}

#[test]
fn every_kind_has_the_number_and_the_class_that_the_page_lists() {
    let (_, section) = PAGE.split_once("## Rejections").unwrap();
    let rows: Vec<&str> = section.lines().filter(|line| line.starts_with("| ")).skip(1).collect();

    let kinds = every_kind();
    assert_eq!(rows.len(), kinds.len());
    for (row, rejection) in rows.into_iter().zip(&kinds) {
        let start = row_start(rejection);
        assert!(row.starts_with(&start), "{rejection:?} is {start}, but the page has {row}");
    }
}

#[test]
fn every_kind_reaches_the_sender_with_its_fields() {
    for rejection in every_kind() {
        let sent = in_status(&rejection.clone().into()).unwrap();
        assert_eq!(Rejection::from(sent), rejection);
    }
}

#[test]
fn a_kind_of_a_newer_release_keeps_its_message() {
    let message = "NEW: a reason".to_owned();
    let sent = proto::Rejection { kind: Bytes::from_static(&[127]), message: message.clone() };
    assert_eq!(Rejection::from(sent), Rejection::Unknown { message });
}

#[test]
fn another_failure_is_no_rejection() {
    assert_eq!(in_status(&Status::unavailable("WRONG_NODE")), None);
}
