//! The settings of TLS and logins.

use super::{Kind, Setting};

const ENFORCEMENT: Kind = Kind::OneOf(&["auto", "off", "accept", "require"]);

pub(super) const SETTINGS: &[Setting] = &[
    Setting {
        key: "tls.certificate",
        kind: Kind::Text,
        default: Some(""),
        doc: "PEM file with the node's certificate, followed by any intermediate certificates. \
             Setting it turns on TLS and logins on all ports, unless the three settings that \
             default to auto are changed.",
    },
    Setting {
        key: "tls.key",
        kind: Kind::Text,
        default: Some(""),
        doc: "PEM file with the certificate's private key. It must not be readable by every \
             user.",
    },
    Setting {
        key: "tls.ca",
        kind: Kind::Text,
        default: Some(""),
        doc: "PEM file with the CAs of client certificates and of other nodes. Every CA in it \
             can issue a certificate for admin.",
    },
    Setting {
        key: "tls.crl",
        kind: Kind::Text,
        default: Some(""),
        doc: "PEM file with certificate revocation lists, one per CA. Open connections of a \
             revoked certificate are closed. An overdue list is still applied, and a CA without \
             a list is accepted.",
    },
    Setting {
        key: "tls.client",
        kind: ENFORCEMENT,
        default: Some("auto"),
        doc: "TLS on the client port. accept serves both TLS and plain text, for securing a \
             running cluster. auto is require if tls.certificate is set, and otherwise off.",
    },
    Setting {
        key: "tls.peer",
        kind: ENFORCEMENT,
        default: Some("auto"),
        doc: "TLS between nodes. With accept, the node serves both, and connects in plain text \
             to nodes without TLS. auto follows tls.client, or is require if only \
             tls.peer-certificate is set.",
    },
    Setting {
        key: "tls.peer-certificate",
        kind: Kind::Text,
        default: Some(""),
        doc: "The certificate for the links between nodes, if it differs from tls.certificate. \
             It needs the usage client auth, which public CAs do not issue.",
    },
    Setting {
        key: "tls.peer-key",
        kind: Kind::Text,
        default: Some(""),
        doc: "The key of tls.peer-certificate.",
    },
    Setting {
        key: "tls.peer-ca",
        kind: Kind::Text,
        default: Some(""),
        doc: "The CAs of the nodes' certificates, if they differ from tls.ca.",
    },
    Setting {
        key: "tls.peer-names",
        kind: Kind::Text,
        default: Some(""),
        doc: "The URI or DNS name in a node's certificate, where {node} stands for its id. If \
             empty, spiffe://CLUSTER/node/{node} with the value of cluster.name. Without \
             {node}, all nodes share a name, and any of them can act as any other.",
    },
    Setting {
        key: "tls.reload-interval",
        kind: Kind::Duration { min_ms: 100, max_ms: 86_400_000 },
        default: Some("10s"),
        doc: "Interval between checks of the TLS files. Changed files are used for new \
             connections if they are valid together.",
    },
    Setting {
        key: "auth.client",
        kind: ENFORCEMENT,
        default: Some("auto"),
        doc: "Logins and access rules. With off, every client may do everything. accept rejects \
             wrong credentials but denies only govern and backup; `quipu access denied` \
             lists what require \
             would deny. auto follows tls.client.",
    },
    Setting {
        key: "auth.client-certificate",
        kind: Kind::OneOf(&["optional", "required"]),
        default: Some("optional"),
        doc: "Whether every client must present a certificate, even one that logs in with a \
             token.",
    },
    Setting {
        key: "auth.admins",
        kind: Kind::Text,
        default: Some("admin"),
        doc: "The users that may do everything. No rule applies to them, so no rule can lock \
             them out.",
    },
    Setting {
        key: "auth.admin-token",
        kind: Kind::Secret,
        default: Some(""),
        doc: "A token of at least 32 characters that logs in as admin, for clusters without \
             client certificates. It works even while the metadata group is down.",
    },
    Setting {
        key: "auth.certificate-names",
        kind: Kind::Text,
        default: Some(""),
        doc: "Maps the certificates of an external CA to users, as [\"cn:(.+) -> corp/$1\", …]. \
             A mapping starts with cn:, uri: or dns:, and its regular expression must match the \
             whole name. The result must have a prefix. The first match counts. No issuer of JWTs \
             can have the name of a prefix in this setting or in auth.admins.",
    },
];
