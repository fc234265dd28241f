//! An identity provider for tests: it signs JWTs, and serves OpenID discovery, its keys and ID tokens
//! over HTTPS.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Context, Result};
use aws_lc_rs::digest::{SHA256, digest};
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair, RSA_PKCS1_SHA256,
    RSA_PSS_SHA256, RsaEncoding, RsaKeyPair, RsaPublicKeyComponents,
};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use quipu_proto::v1;
use quipu_tls::{Files, PortTls, Usage, read_certificates};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::secured::Secured;

pub(crate) const KEYS_PATH: &str = "/keys";
const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";
/// The secret of its only client, `ui`.
pub(crate) const CLIENT_SECRET: &str = "open-sesame";
const AUDIENCE: &str = "quipu";
/// For how many seconds after `exp` a node accepts a JWT.
const LEEWAY: f64 = 30.0;

pub(crate) fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// The time in seconds since 1970.
pub(crate) fn now() -> f64 {
    quipu_runtime::Clock::system().wall_ms() as f64 / 1_000.0
}

/// Sets the fields of an object. The value `null` removes a field.
pub(crate) fn changed(mut object: Value, changes: Value) -> Value {
    let fields = object.as_object_mut().expect("it is an object");
    let Value::Object(changes) = changes else { panic!("the changes are not an object") };
    fields.extend(changes);
    fields.retain(|_, value| !value.is_null());
    object
}

enum Pair {
    Rsa(RsaKeyPair),
    P256(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

/// A signing key.
#[derive(Clone)]
pub(crate) struct Key {
    pub(crate) id: String,
    /// Its name in JWTs, such as `RS256`.
    pub(crate) algorithm: &'static str,
    pair: Arc<Pair>,
}

impl Key {
    pub(crate) fn generate(id: &str, algorithm: &'static str) -> Self {
        let pair = match algorithm {
            "ES256" => EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).map(Pair::P256),
            "EdDSA" => Ed25519KeyPair::generate().map(Pair::Ed25519),
            _ => RsaKeyPair::generate(KeySize::Rsa2048).map(Pair::Rsa),
        };
        Self { id: id.to_owned(), algorithm, pair: Arc::new(pair.expect("there is randomness")) }
    }

    pub(crate) fn public_bytes(&self) -> &[u8] {
        match &*self.pair {
            Pair::Rsa(pair) => pair.public_key().as_ref(),
            Pair::P256(pair) => pair.public_key().as_ref(),
            Pair::Ed25519(pair) => pair.public_key().as_ref(),
        }
    }

    /// The public key as a JSON Web Key.
    pub(crate) fn public(&self) -> Value {
        let bytes = self.public_bytes();
        let material = match &*self.pair {
            Pair::Rsa(pair) => {
                let RsaPublicKeyComponents::<Vec<u8>> { n, e } = pair.public_key().into();
                json!({"kty": "RSA", "n": encode(n), "e": encode(e)})
            }
            Pair::P256(_) => {
                let (x, y) = bytes[1..].split_at(32);
                json!({"kty": "EC", "crv": "P-256", "x": encode(x), "y": encode(y)})
            }
            Pair::Ed25519(_) => json!({"kty": "OKP", "crv": "Ed25519", "x": encode(bytes)}),
        };
        changed(material, json!({"kid": self.id, "alg": self.algorithm, "use": "sig"}))
    }

    pub(crate) fn header(&self) -> Value {
        json!({"typ": "JWT", "alg": self.algorithm, "kid": self.id})
    }

    pub(crate) fn sign(&self, claims: &Value) -> String {
        self.sign_texts(&self.header().to_string(), &claims.to_string())
    }

    /// Signs a header and claims that need not be valid.
    pub(crate) fn sign_texts(&self, header: &str, claims: &str) -> String {
        let message = format!("{}.{}", encode(header), encode(claims));
        let (bytes, random) = (message.as_bytes(), SystemRandom::new());
        let signature = match &*self.pair {
            Pair::Rsa(pair) => {
                let padding: &dyn RsaEncoding =
                    if self.algorithm == "PS256" { &RSA_PSS_SHA256 } else { &RSA_PKCS1_SHA256 };
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(padding, &random, bytes, &mut signature).map(|()| encode(signature))
            }
            Pair::P256(pair) => pair.sign(&random, bytes).map(encode),
            Pair::Ed25519(pair) => Ok(encode(pair.sign(bytes))),
        };
        format!("{message}.{}", signature.expect("the key is valid"))
    }
}

/// How the issuer responds to a request for [`KEYS_PATH`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Behaviour {
    Normal,
    /// Redirects to a path that has the keys.
    Redirect,
    /// Sends valid keys in a document of more than 1 MiB.
    Oversized,
    /// Responds with the status 503.
    Unavailable,
    /// Responds after 2 s.
    Slow,
    /// Never responds.
    Silent,
}

struct State {
    /// The key that signs.
    key: Key,
    /// The JSON Web Keys that are served.
    published: Vec<Value>,
    behaviour: Behaviour,
    /// The path of each request.
    requests: Vec<String>,
}

/// A running issuer with one ES256 key. It stops when its last clone is dropped.
#[derive(Clone)]
pub(crate) struct Issuer {
    /// Its address, and the claim `iss` of its JWTs.
    pub(crate) url: String,
    ca: String,
    state: Arc<Mutex<State>>,
    _server: Arc<JoinSet<()>>,
}

impl Issuer {
    /// The issuer's certificate is from a CA that the cluster does not otherwise trust.
    pub(crate) async fn start(secured: &Secured) -> Result<Self> {
        let path = |file: &str| secured.path("issuer/node-1").join(file);
        if !path("tls.key").exists() {
            let (operator, dir) = (&secured.operator, "--dir=certs/issuer");
            operator.run(&["cert", "init", dir, "--name=issuer"]).await?.good()?;
            operator.run(&["cert", "node", "1", dir, "--host=127.0.0.1"]).await?.good()?;
        }
        let files =
            Files { certificate: path("tls.crt"), key: path("tls.key"), ca: None, crl: None };
        let valid_at = read_certificates(&files.certificate)?[0].not_before;
        let usage = Usage::Clients { hosts: Vec::new(), requires_certificate: false };
        let tls = Arc::new(PortTls::load(files, usage, valid_at)?);
        // The cluster remembers stopped issuers by their address, so a port must not be used twice.
        let listener = TcpListener::bind(quipu_runtime::free_ports(1)?[0]).await?;
        let url = format!("https://{}", listener.local_addr()?);

        let key = Key::generate("first", "ES256");
        let (published, behaviour) = (vec![key.public()], Behaviour::Normal);
        let state = Arc::new(Mutex::new(State { key, published, behaviour, requests: Vec::new() }));
        let (own_url, own_state, mut server) = (url.clone(), Arc::clone(&state), JoinSet::new());
        server.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((socket, _)) = listener.accept().await {
                let (tls, url, state) = (Arc::clone(&tls), own_url.clone(), Arc::clone(&own_state));
                connections.spawn(async move { Box::pin(serve(socket, &tls, &url, &state)).await });
            }
        });
        let ca = std::fs::read_to_string(path("ca.crt"))?;
        Ok(Self { url, ca, state, _server: Arc::new(server) })
    }

    /// The settings with which a cluster accepts its JWTs, and finds its keys by discovery.
    pub(crate) fn settings(&self, name: &str) -> v1::Issuer {
        v1::Issuer {
            name: name.to_owned(),
            iss: self.url.clone(),
            audiences: vec![AUDIENCE.to_owned()],
            ca: self.ca.clone(),
            ..v1::Issuer::default()
        }
    }

    /// The claims of a JWT for `ana` that lasts an hour, after [`changed`].
    pub(crate) fn claims(&self, changes: Value) -> Value {
        let expires = (now() + 3_600.0).floor();
        changed(json!({"iss": self.url, "aud": AUDIENCE, "sub": "ana", "exp": expires}), changes)
    }

    /// A JWT with [`Self::claims`].
    pub(crate) fn jwt(&self, changes: Value) -> String {
        self.key().sign(&self.claims(changes))
    }

    /// A JWT that nodes accept for this long. It is short only because its `exp` has already passed.
    pub(crate) fn jwt_lasting(&self, subject: &str, lifetime: Duration) -> String {
        self.jwt(json!({"sub": subject, "exp": now() - LEEWAY + lifetime.as_secs_f64()}))
    }

    /// An authorization code. The verifier of this PKCE challenge redeems it for [`Self::jwt`].
    pub(crate) fn code(&self, challenge: &str, changes: Value) -> String {
        format!("{challenge}{}", self.jwt(changes))
    }

    pub(crate) fn key(&self) -> Key {
        self.state().key.clone()
    }

    /// Adds a JSON Web Key to those that are served.
    pub(crate) fn publish(&self, key: Value) {
        self.state().published.push(key);
    }

    /// Publishes a new key, and signs with it from now on. Returns the previous key, which stays
    /// published.
    pub(crate) fn rotate(&self, id: &str) -> Key {
        let key = Key::generate(id, "ES256");
        self.publish(key.public());
        std::mem::replace(&mut self.state().key, key)
    }

    pub(crate) fn withdraw(&self, key: &Key) {
        self.state().published.retain(|published| published["kid"] != key.id.as_str());
    }

    pub(crate) fn behave(&self, behaviour: Behaviour) {
        self.state().behaviour = behaviour;
    }

    /// The number of requests whose path starts with `prefix`.
    pub(crate) fn requests(&self, prefix: &str) -> usize {
        self.state().requests.iter().filter(|path| path.starts_with(prefix)).count()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no test panics with the lock")
    }
}

/// The ID token in a code, if the request has its verifier and the client's secret.
fn redeem<'f>(head: &str, form: &'f str) -> Option<&'f str> {
    let field = |name| form.split('&').find_map(|it| it.strip_prefix(name));
    let challenge = encode(digest(&SHA256, field("code_verifier=")?.as_bytes()));
    let is_client = head.contains(&STANDARD.encode(format!("ui:{CLIENT_SECRET}")));
    field("code=")?.strip_prefix(&challenge).filter(|_| is_client)
}

/// Responds to one request.
async fn serve(socket: TcpStream, tls: &PortTls, url: &str, state: &Mutex<State>) -> Result<()> {
    let mut stream = BufReader::new(tls.accept_http1(socket).await?);
    let mut head = String::new();
    while stream.read_line(&mut head).await? > "\r\n".len() {}
    let path = head.split(' ').nth(1).context("the request has no path")?;
    let (behaviour, keys) = {
        let mut state = state.lock().expect("no test panics with the lock");
        state.requests.push(path.to_owned());
        (state.behaviour, json!({"keys": state.published}).to_string())
    };
    let (status, body) = match (path, behaviour) {
        (DISCOVERY_PATH, _) => {
            let document = json!({
                "issuer": url,
                "jwks_uri": format!("{url}{KEYS_PATH}"),
                "authorization_endpoint": format!("{url}/authorize"),
                "token_endpoint": format!("{url}/token"),
            });
            ("200 OK", document.to_string())
        }
        ("/token", _) => {
            let length = head.lines().find_map(|it| it.strip_prefix("content-length: "));
            let mut form = vec![0; length.context("no length")?.parse()?];
            stream.read_exact(&mut form).await?;
            match redeem(&head, str::from_utf8(&form)?) {
                Some(token) => ("200 OK", json!({"id_token": token}).to_string()),
                None => ("400 Bad Request", json!({"error": "invalid_grant"}).to_string()),
            }
        }
        (KEYS_PATH, Behaviour::Redirect) => ("302 Found\r\nlocation: /moved", String::new()),
        (KEYS_PATH, Behaviour::Oversized) => ("200 OK", keys + &" ".repeat(1 << 20)),
        (KEYS_PATH, Behaviour::Unavailable) => ("503 Service Unavailable", String::new()),
        (KEYS_PATH, Behaviour::Slow) => {
            tokio::time::sleep(Duration::from_secs(2)).await;
            ("200 OK", keys)
        }
        (KEYS_PATH, Behaviour::Silent) => std::future::pending().await,
        _ => ("200 OK", keys),
    };
    let length = body.len();
    let response = format!(
        "HTTP/1.1 {status}\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\
         connection: close\r\n\r\n{body}"
    );
    stream.write_all(response.as_bytes()).await?;
    Ok(stream.shutdown().await?)
}
