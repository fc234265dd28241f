use std::cell::Cell;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::json;
use tokio::time::sleep;

use super::*;
use crate::jwts::{Accepted, JwtFailure, Jwts};

const ISS: &str = "https://login.example.org";

/// A node and its issuer, whose server offers one key or with `None` fails.
struct Bench {
    jwts: Jwts,
    clock: Clock,
    images: watch::Sender<Arc<Image>>,
    offered: Cell<Option<u8>>,
    fetches: Cell<usize>,
    texts: Vec<String>,
}

fn pair(key: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[key; 32]).unwrap()
}

fn jwt(key: u8) -> String {
    let header = json!({"alg": "EdDSA", "kid": key.to_string()});
    let claims = json!({"iss": ISS, "aud": "quipu", "sub": "ana", "exp": 1});
    let message = [header, claims].map(|it| URL_SAFE_NO_PAD.encode(it.to_string())).join(".");
    format!("{message}.{}", URL_SAFE_NO_PAD.encode(pair(key).sign(message.as_bytes())))
}

impl Bench {
    async fn run(test: impl AsyncFnOnce(&Self)) {
        let bench = Self {
            jwts: Jwts::default(),
            clock: Clock::fixed(0),
            images: watch::Sender::new(Arc::default()),
            offered: Cell::new(Some(1)),
            fetches: Cell::new(0),
            texts: (0..3).map(jwt).collect(),
        };
        bench.set_audience("quipu");
        let fetch = |_| std::future::ready(bench.respond());
        let updating =
            bench.jwts.keys.keep_up_to_date(bench.images.subscribe(), &bench.clock, fetch);
        tokio::select! {
            () = updating => panic!(),
            () = test(&bench) => {}
        }
    }

    fn respond(&self) -> Result<KeySet, String> {
        self.fetches.set(self.fetches.get() + 1);
        let key = self.offered.get().ok_or("down")?;
        let x = URL_SAFE_NO_PAD.encode(pair(key).public_key());
        let key = json!({"kty": "OKP", "crv": "Ed25519", "kid": key.to_string(), "x": x});
        KeySet::parse(json!({"keys": [key]}).to_string().as_bytes())
    }

    fn set_audience(&self, audience: &str) {
        let issuer = Issuer { iss: ISS.into(), audiences: vec![audience.into()], ..<_>::default() };
        let change = quipu_access::Change::SetIssuer("corp".into(), Arc::new(issuer));
        let mut image = Image::clone(&self.images.borrow());
        image.access = Arc::new(image.access.changed(vec![change]).unwrap());
        self.images.send_replace(Arc::new(image));
    }

    async fn log_in(&self, key: usize) -> Result<Arc<Accepted>, JwtFailure> {
        let directory = Arc::clone(&self.images.borrow().access);
        self.jwts.verify(&self.texts[key], None, &directory, &self.clock).await
    }
}

#[tokio::test(start_paused = true)]
async fn ten_thousand_unknown_key_ids_cause_one_fetch_in_30_s_case_69() {
    Bench::run(async |bench| {
        bench.log_in(1).await.unwrap();
        for _ in 0..10_000 {
            assert!(matches!(bench.log_in(2).await, Err(JwtFailure::Invalid(_))));
        }
        assert_eq!(bench.fetches.get(), 2);
        bench.offered.set(Some(2));
        sleep(PAUSE).await;
        bench.log_in(2).await.unwrap();
        assert_eq!(bench.fetches.get(), 3);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn keys_outlast_failed_fetches_for_24_hours_cases_71_and_72() {
    Bench::run(async |bench| {
        bench.log_in(1).await.unwrap();
        bench.offered.set(None);
        sleep(KEYS_LIFETIME - PAUSE).await;
        bench.log_in(1).await.unwrap();
        let failure = FetchFailure { issuer: "corp".into(), error: "down".into(), has_keys: true };
        assert_eq!(bench.jwts.keys.failures(&bench.clock), [failure]);
        sleep(2 * PAUSE).await;
        assert!(matches!(bench.log_in(1).await, Err(JwtFailure::NoKeys(_))));
        bench.offered.set(Some(1));
        sleep(2 * PAUSE).await;
        assert!(bench.jwts.keys.failures(&bench.clock).is_empty());
        bench.log_in(1).await.unwrap();
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_jwt_is_verified_once_until_its_key_or_its_issuer_changes() {
    Bench::run(async |bench| {
        let first = bench.log_in(1).await.unwrap();
        sleep(REFRESH_INTERVAL + PAUSE).await;
        assert_eq!(bench.fetches.get(), 2);
        assert!(Arc::ptr_eq(&first, &bench.log_in(1).await.unwrap()));
        bench.offered.set(Some(2));
        sleep(REFRESH_INTERVAL).await;
        assert!(matches!(bench.log_in(1).await, Err(JwtFailure::Invalid(_))));
        let second = bench.log_in(2).await.unwrap();
        bench.set_audience("other");
        assert!(!second.has_issuer(&bench.images.borrow().access));
        assert!(matches!(bench.log_in(2).await, Err(JwtFailure::Invalid(_))));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_flood_from_one_address_does_not_queue_ahead_of_other_addresses() {
    Bench::run(async |bench| {
        bench.log_in(1).await.unwrap();
        let (directory, done) = (Arc::clone(&bench.images.borrow().access), Cell::new(0));
        let (message, _) = bench.texts[1].rsplit_once('.').unwrap();
        let text = format!("{message}.AAAA");
        let forged = async || {
            bench.jwts.verify(&text, None, &directory, &bench.clock).await.unwrap_err();
            done.set(done.get() + 1);
        };
        // Of three addresses, at least one almost certainly has another queue than the flood.
        let other = async |last: u8| {
            let address = Some([10, 0, 0, last].into());
            bench.jwts.verify(&text, address, &directory, &bench.clock).await.unwrap_err();
            done.get()
        };
        let flood = join_all((0..25).map(|_| forged()));
        let (_, waited) = futures::join!(flood, join_all((1..=3).map(&other)));
        assert!(waited.iter().any(|ahead| *ahead < 5), "{waited:?}");
    })
    .await;
}
