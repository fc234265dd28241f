use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use quipu_types::NodeId;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::issue::{Authority, Issued, Subject};
use crate::*;

const MONTH: Duration = Duration::from_secs(30 * 86_400);

fn authority() -> (Issued, Authority) {
    let ca = Authority::create("prod", Timestamp::now(), MONTH).unwrap();
    let authority = Authority::open(&ca).unwrap();
    (ca, authority)
}

fn write_node(dir: &Path, (ca, authority): &(Issued, Authority), node: u64) -> Files {
    let subject = Subject::Node(Some(NodeId::new(node)), vec!["*.quipu.test".to_owned()]);
    let issued = authority.issue(&subject, Timestamp::now(), MONTH).unwrap();
    let write = |name: &str, text: &str| {
        let path = dir.join(format!("{node}.{name}"));
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).unwrap();
        path
    };
    let (certificate, key) = (write("crt", &issued.certificate), write("key", &issued.key));
    Files { certificate, key, ca: Some(write("ca", &ca.certificate)), crl: None }
}

fn peers(node: u64, cluster: &str) -> Usage {
    Usage::Peers { node: NodeId::new(node), names: PeerNames::of_cluster(cluster) }
}

/// The accepting and the dialing end of a connection between two nodes.
async fn linked(server: &PortTls, client: &PortTls) -> (Stream<TcpStream>, Stream<TcpStream>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let accepting = server.accept(listener.accept().await.unwrap().0);
    tokio::try_join!(accepting, client.dial(socket, EXCHANGE)).unwrap()
}

#[test]
fn a_certificate_that_does_not_suit_its_port_is_rejected_with_the_reason() {
    let (dir, ca, now) = (tempfile::tempdir().unwrap(), authority(), Timestamp::now());
    let files = write_node(dir.path(), &ca, 1);
    let clients =
        |host: &str| Usage::Clients { hosts: vec![host.to_owned()], requires_certificate: false };
    let load = |usage, now| PortTls::load(files.clone(), usage, now);
    assert!(load(peers(1, "prod"), now).is_ok() && load(clients("a.quipu.test"), now).is_ok());
    for (usage, hours, reason) in [
        (peers(2, "prod"), 0, "is for node 1, but this is node 2"),
        (peers(1, "staging"), 0, "spiffe://staging/node/{node}"),
        (peers(1, "prod"), -25, "is valid from"),
        (peers(1, "prod"), 24 * 31, "expired at"),
        (clients("10.0.0.1"), 0, "clients connect to 10.0.0.1"),
    ] {
        let error = load(usage, now + SignedDuration::from_hours(hours)).unwrap_err();
        assert!(error.path == files.certificate && error.reason.contains(reason), "{error}");
    }
}

#[test]
fn a_reload_takes_a_certificate_only_together_with_its_key() {
    let (dir, ca, now) = (tempfile::tempdir().unwrap(), authority(), Timestamp::now());
    let files = write_node(dir.path(), &ca, 1);
    let port = PortTls::load(files.clone(), peers(1, "prod"), now).unwrap();
    let (first, old_key) = (port.certificate(), std::fs::read(&files.key).unwrap());
    assert_eq!(reload(&port, now), Ok(ReloadOutcome::Unchanged));
    write_node(dir.path(), &ca, 1);
    let new_key = std::fs::read(&files.key).unwrap();
    std::fs::write(&files.key, old_key).unwrap();
    assert_eq!(reload(&port, now).unwrap_err().path, files.key);
    assert_eq!(port.certificate(), first);
    std::fs::write(&files.key, new_key).unwrap();
    assert_eq!(reload(&port, now), Ok(ReloadOutcome::Changed));
    assert_ne!(port.certificate(), first);
}

fn reload(port: &PortTls, now: Timestamp) -> Result<ReloadOutcome, FileError> {
    PortTls::reload(&[port], now).remove(0)
}

#[test]
fn ports_that_share_files_reload_them_together_or_not_at_all() {
    let (dir, ca, now) = (tempfile::tempdir().unwrap(), authority(), Timestamp::now());
    let [one, two] = [1, 2].map(|node| write_node(dir.path(), &ca, node));
    let clients = Usage::Clients { hosts: Vec::new(), requires_certificate: false };
    let client = PortTls::load(one.clone(), clients, now).unwrap();
    let peer = PortTls::load(one.clone(), peers(1, "prod"), now).unwrap();
    let before = client.certificate();
    std::fs::copy(&two.certificate, &one.certificate).unwrap();
    std::fs::copy(&two.key, &one.key).unwrap();
    assert!(PortTls::reload(&[&client, &peer], now).iter().all(Result::is_err));
    assert_eq!(client.certificate(), before);
    assert_eq!(
        reload(&client, now),
        Ok(ReloadOutcome::Changed),
        "alone, the client port accepts these files"
    );
}

#[test]
fn ports_with_different_certificates_and_no_ca_reload_independently() {
    let dir = tempfile::tempdir().unwrap();
    let ca = authority();
    let now = Timestamp::now();
    let clients = Usage::Clients { hosts: Vec::new(), requires_certificate: false };
    let renewed_files = Files { ca: None, ..write_node(dir.path(), &ca, 1) };
    let damaged_files = Files { ca: None, ..write_node(dir.path(), &ca, 2) };
    let renewed = PortTls::load(renewed_files, clients.clone(), now).unwrap();
    let damaged = PortTls::load(damaged_files.clone(), clients, now).unwrap();

    write_node(dir.path(), &ca, 1);
    std::fs::write(&damaged_files.key, "not a key").unwrap();
    let outcomes = PortTls::reload(&[&renewed, &damaged], now);

    assert_eq!(outcomes[0], Ok(ReloadOutcome::Changed));
    assert_eq!(outcomes[1].as_ref().unwrap_err().path, damaged_files.key);
}

#[test]
fn no_certificate_is_skipped_because_of_what_an_editor_did_to_the_file() {
    let (dir, ca) = (tempfile::tempdir().unwrap(), authority());
    let path = write_node(dir.path(), &ca, 1).certificate;
    let pem = std::fs::read_to_string(&path).unwrap();
    let indented = pem.replace('\n', "\r\n  ");
    std::fs::write(&path, format!("\u{feff}{pem}\u{feff}{}{pem}  {indented}", pem.trim())).unwrap();
    assert_eq!(read_certificates(&path).unwrap().len(), 4);
}

#[test]
fn a_node_name_has_one_spelling() {
    let node = |form: &str, uri: &str| {
        PeerNames::new(form)
            .node(&Certificate { uris: vec![uri.to_owned()], ..<_>::default() })
            .ok()
    };
    assert_eq!(node("x://a/{node}", "x://a/12"), Some(Some(NodeId::new(12))));
    assert_eq!(node("x://a", "x://a"), Some(None));
    for uri in ["x://a/012", "x://a/+1", "x://a/", "x://a/1/2", "x://b/1"] {
        assert_eq!(node("x://a/{node}", uri), None, "{uri}");
    }
}

/// An older revocation list must not undo a revocation.
#[tokio::test]
async fn revoking_a_certificate_ends_its_open_connections() {
    let (dir, ca, now) = (tempfile::tempdir().unwrap(), authority(), Timestamp::now());
    let [one, two, three] = [1, 2, 3].map(|node| write_node(dir.path(), &ca, node));
    let first = |files: &Files| read_certificates(&files.certificate).unwrap().remove(0);
    let (crl, list) = (dir.path().join("crl"), ca.1.revoke(None, &first(&three), now).unwrap());
    std::fs::write(&crl, &list).unwrap();
    let server =
        PortTls::load(Files { crl: Some(crl.clone()), ..one }, peers(1, "prod"), now).unwrap();
    let client = PortTls::load(two.clone(), peers(2, "prod"), now).unwrap();
    let (mut accepted, mut dialed) = linked(&server, &client).await;
    assert_eq!(accepted.session().unwrap().certificate, Some(first(&two)));
    dialed.write_all(b"ab").await.unwrap();
    dialed.flush().await.unwrap();
    assert_eq!(accepted.read_u8().await.unwrap(), b'a');

    // The newer list counts even if it was appended to the older one.
    let newer = ca.1.revoke(Some(&list), &first(&two), now).unwrap();
    std::fs::write(&crl, format!("{list}{newer}")).unwrap();
    assert_eq!(reload(&server, now), Ok(ReloadOutcome::Changed));
    assert!(accepted.read_u8().await.unwrap_err().to_string().contains("Revoked"));
    let earlier = PortTls::load(Files { crl: Some(crl.clone()), ..three }, peers(3, "prod"), now);
    assert!(earlier.unwrap_err().reason.contains("Revoked"), "the list keeps its earlier entries");
    std::fs::write(&crl, &list).unwrap();
    assert!(reload(&server, now).unwrap_err().reason.contains("older"));
}

/// A root CA, and an intermediate CA that it has signed.
fn root_and_intermediate() -> (Issued, Issued) {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, SanType};
    let [(root, root_key), (middle, middle_key)] = ["root", "intermediate"].map(|name| {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.subject_alt_names = vec![SanType::URI("spiffe://prod".try_into().unwrap())];
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        (params, KeyPair::generate().unwrap())
    });
    let certificate = root.self_signed(&root_key).unwrap().pem();
    let issued = Issued { certificate, key: root_key.serialize_pem() };
    let certificate = middle.signed_by(&middle_key, &Issuer::new(root, root_key)).unwrap().pem();
    (issued, Issued { certificate, key: middle_key.serialize_pem() })
}

#[tokio::test]
async fn a_certificate_of_an_intermediate_ca_is_accepted_only_with_its_chain() {
    let (dir, now) = (tempfile::tempdir().unwrap(), Timestamp::now());
    let (root, intermediate) = root_and_intermediate();
    let ca = (root, Authority::open(&intermediate).unwrap());
    let [one, two] = [1, 2].map(|node| write_node(dir.path(), &ca, node));
    let error = PortTls::load(one.clone(), peers(1, "prod"), now).unwrap_err();
    assert!(error.reason.contains("intermediate certificates"), "{error}");
    for Files { certificate, .. } in [&one, &two] {
        let own = std::fs::read_to_string(certificate).unwrap();
        std::fs::write(certificate, own + &intermediate.certificate).unwrap();
    }
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let sockets = async || {
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (listener.accept().await.unwrap().0, socket)
    };
    let expected = Some(read_certificates(&two.certificate).unwrap().remove(0));

    let server = PortTls::load(one.clone(), peers(1, "prod"), now).unwrap();
    let peer = PortTls::load(two.clone(), peers(2, "prod"), now).unwrap();
    let (near, far) = sockets().await;
    let (accepted, _) = tokio::try_join!(server.accept(near), peer.dial(far, EXCHANGE)).unwrap();
    assert_eq!(accepted.session().unwrap().certificate, expected);

    let clients = Usage::Clients { hosts: Vec::new(), requires_certificate: true };
    let server = PortTls::load(one, clients, now).unwrap();
    let certificate = Some((two.certificate, two.key));
    let client = ClientTls::load(ClientFiles { ca: two.ca, trusts_system: false, certificate });
    let (client, (near, far)) = (client.unwrap(), sockets().await);
    let (accepted, _) =
        tokio::try_join!(server.accept(near), client.connect(far, "localhost")).unwrap();
    assert_eq!(accepted.session().unwrap().certificate, expected);
}

#[test]
fn a_chain_has_the_signers_on_which_a_certificate_depends_and_no_others() {
    let at = |second: i64| Timestamp::from_second(second).unwrap();
    let made = |subject: &str, issuer: &str, end: i64| Certificate {
        subject: subject.to_owned(),
        issuer: issuer.to_owned(),
        not_after: at(end),
        ..Certificate::default()
    };
    let others = vec![
        made("root", "root", 40),
        made("a", "root", 20),
        made("a", "root", 30),
        made("b", "root", 1),
    ];
    for (now, ends) in [(10, &[50, 20, 30, 40][..]), (25, &[50, 30, 40]), (35, &[50, 20, 30, 40])] {
        let chain = made("node", "a", 50).build_chain(others.clone(), at(now));
        assert_eq!(Vec::from_iter(chain.iter().map(|it| it.not_after.as_second())), ends, "{now}");
    }
}

#[tokio::test]
async fn revoking_a_certificate_that_has_expired_still_ends_its_open_connections() {
    let (dir, ca, now) = (tempfile::tempdir().unwrap(), authority(), Timestamp::now());
    let [one, two, three] = [1, 2, 3].map(|node| write_node(dir.path(), &ca, node));
    let first = |files: &Files| read_certificates(&files.certificate).unwrap().remove(0);
    let crl = dir.path().join("crl");
    let list = ca.1.revoke(None, &first(&three), now).unwrap();
    std::fs::write(&crl, &list).unwrap();
    let server =
        PortTls::load(Files { crl: Some(crl.clone()), ..one }, peers(1, "prod"), now).unwrap();
    let subject = Subject::Node(Some(NodeId::new(2)), Vec::new());
    let brief = ca.1.issue(&subject, Timestamp::now(), Duration::from_secs(3)).unwrap();
    std::fs::write(&two.certificate, brief.certificate).unwrap();
    std::fs::write(&two.key, brief.key).unwrap();
    let client = PortTls::load(two.clone(), peers(2, "prod"), now).unwrap();
    let (mut accepted, mut dialed) = linked(&server, &client).await;
    dialed.write_all(b"a").await.unwrap();
    dialed.flush().await.unwrap();
    while Timestamp::now().as_second() <= client.not_after().as_second() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    std::fs::write(&crl, ca.1.revoke(Some(&list), &first(&two), now).unwrap()).unwrap();
    assert_eq!(reload(&server, now), Ok(ReloadOutcome::Changed));
    assert!(accepted.read_u8().await.unwrap_err().to_string().contains("Revoked"));
}

#[test]
fn a_revoked_intermediate_ca_is_not_trusted_although_the_ca_file_has_it() {
    let (dir, now) = (tempfile::tempdir().unwrap(), Timestamp::now());
    let (mut root, intermediate) = root_and_intermediate();
    let signer = Authority::open(&root).unwrap();
    root.certificate.push_str(&intermediate.certificate);
    let files = write_node(dir.path(), &(root, Authority::open(&intermediate).unwrap()), 1);
    PortTls::load(files.clone(), peers(1, "prod"), now).unwrap();
    let revoked = read_certificates(files.ca.as_ref().unwrap()).unwrap().remove(1);
    let crl = dir.path().join("crl");
    std::fs::write(&crl, signer.revoke(None, &revoked, now).unwrap()).unwrap();
    let error =
        PortTls::load(Files { crl: Some(crl), ..files }, peers(1, "prod"), now).unwrap_err();
    assert!(error.reason.contains("would reject this certificate"), "{error}");
}

#[test]
fn a_root_stays_trusted_if_a_revoked_certificate_has_its_serial_number() {
    let (dir, now) = (tempfile::tempdir().unwrap(), Timestamp::now());
    let (root, _) = root_and_intermediate();
    let signer = Authority::open(&root).unwrap();
    let ca = (root, signer);
    let files = write_node(dir.path(), &ca, 1);
    let mut revoked = read_certificates(&files.certificate).unwrap().remove(0);
    revoked.serial = read_certificates(files.ca.as_ref().unwrap()).unwrap().remove(0).serial;
    let crl = dir.path().join("crl");
    std::fs::write(&crl, ca.1.revoke(None, &revoked, now).unwrap()).unwrap();
    PortTls::load(Files { crl: Some(crl), ..files }, peers(1, "prod"), now).unwrap();
}

/// This also fails if rustls uses another version of `rustls-webpki` than this crate.
#[test]
fn the_certificate_of_a_ca_is_reported_as_unusable_for_a_connection() {
    let dir = tempfile::tempdir().unwrap();
    let path = write_node(dir.path(), &authority(), 1).ca.unwrap();
    let ca = CertificateDer::from_pem_file(path).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(ca.clone()).unwrap();
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider::provider());

    let error =
        verifier.build().unwrap().verify_client_cert(&ca, &[], UnixTime::now()).unwrap_err();
    assert!(explain::unusable_reason(&error).is_some_and(|why| why.contains("CA:TRUE")), "{error}");
}
