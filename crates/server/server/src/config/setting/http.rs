//! The settings of the HTTP ports and the console.

use super::{Kind, Setting};

pub(super) const SETTINGS: &[Setting] = &[
    Setting {
        key: "http.url",
        kind: Kind::Text,
        default: Some(""),
        doc: "The URL at which browsers reach listeners.http, such as https://quipu.example.org. \
             It may have a path. Links and redirects use it, never a header of the request.",
    },
    Setting {
        key: "http.hosts",
        kind: Kind::Text,
        default: Some(""),
        doc: "The DNS names under which clients reach listeners.http, the metrics port and the \
             schema registry, or * for any. Other names get the status 421, so that a web page \
             cannot read these ports by DNS rebinding. If empty, the last two check only \
             requests from a loopback address. IP addresses, names without a dot, the hosts of \
             http.url and listeners.client-advertise, and names that end in .localhost, \
             .localdomain, .local, .internal or .svc are always accepted. Requests that need a \
             login are not checked, nor are requests to the registry that use TLS.",
    },
    Setting {
        key: "http.origins",
        kind: Kind::Text,
        default: Some(""),
        doc: "The origins of the web pages that may call the HTTP API (CORS), as \
             [\"https://app.example.org\", …].",
    },
    Setting {
        key: "http.node-addresses",
        kind: Kind::Text,
        default: Some(""),
        doc: "The addresses at which the console and the HTTP API reach the client ports of the \
             nodes, as [\"advertised:9192=reachable:9192\", …]. Needed only if this node cannot \
             reach the addresses that they advertise.",
    },
    Setting {
        key: "console.name",
        kind: Kind::Text,
        default: Some(""),
        doc: "The cluster's name in the console's header, tab titles, dialogs and login page, \
             which needs no login. If empty, cluster.name; if that has its default, the start \
             of the cluster's id is appended.",
    },
    Setting {
        key: "console.color",
        kind: Kind::OneOf(&["none", "red", "orange", "green", "blue", "purple"]),
        default: Some("none"),
        doc: "The colour of the cluster's name and of a stripe above each page, so that \
             production does not look like staging.",
    },
    Setting {
        key: "console.read-only",
        kind: Kind::OneOf(&["true", "false"]),
        default: Some("false"),
        doc: "Whether the console refuses all changes, regardless of the viewer's permissions.",
    },
    Setting {
        key: "console.oidc-issuer",
        kind: Kind::Text,
        default: Some(""),
        doc: "The https URL of the OpenID provider with which people log in to the console, \
             exactly as in the claim iss. It needs http.url and console.oidc-client-id, and the \
             provider must be an issuer of the cluster.",
    },
    Setting {
        key: "console.oidc-client-id",
        kind: Kind::Text,
        default: Some(""),
        doc: "The console's client ID at the provider.",
    },
    Setting {
        key: "console.oidc-client-secret",
        kind: Kind::Secret,
        default: Some(""),
        doc: "The console's client secret. Leave it empty for a public client.",
    },
    Setting {
        key: "console.oidc-scopes",
        kind: Kind::Text,
        default: Some("openid profile email"),
        doc: "The scopes that the console requests. They must include openid. Some providers need \
             a further scope for the claim with the user groups.",
    },
    Setting {
        key: "console.oidc-ca",
        kind: Kind::Text,
        default: Some(""),
        doc: "PEM file with the CAs of the provider's certificate. If empty, the system's CAs are \
             trusted.",
    },
];
