use parking_lot::Mutex;
use quipu_types::{Retry, Secret};
use tokio::time::sleep;

use super::*;
use crate::Error;

/// What the next calls of the callback do, and how many there were.
#[derive(Clone, Default)]
struct Script(Arc<Mutex<(&'static str, u32)>>);

impl Script {
    async fn start() -> (Self, Arc<CurrentToken>) {
        let script = Self::default();
        script.set("first");
        let shared = script.clone();
        let source = TokenSource::callback(move || {
            let mut state = shared.0.lock();
            state.1 += 1;
            let next = state.0;
            async move {
                match next {
                    "fail" => Err("the provider is down"),
                    "hang" => std::future::pending().await,
                    token => Ok(token.to_owned()),
                }
            }
        });
        (script, CurrentToken::new(source).await.unwrap())
    }

    fn set(&self, next: &'static str) {
        self.0.lock().0 = next;
    }

    fn calls(&self) -> u32 {
        self.0.lock().1
    }
}

async fn accept(token: &Arc<CurrentToken>, seconds: u64) -> Option<Renewal> {
    let mut response = Response::new(());
    response.headers_mut().insert(EXPIRES_IN_HEADER, (seconds * 1_000).into());
    token.observe(token.header().await, &mut response).unwrap();
    response.extensions_mut().remove()
}

/// The error that a caller sees if a node rejects the current token.
async fn reject(token: &Arc<CurrentToken>, code: ErrorCode, reason: &str) -> Error {
    let error = v1::Error {
        code: code.to_string(),
        name: code.name().to_owned(),
        fields: [(REASON_FIELD.to_owned(), reason.to_owned())].into(),
        ..v1::Error::default()
    };
    let status = Status::with_details(Code::Unauthenticated, "", error.encode_to_vec().into());
    let status = token.observe(token.header().await, &mut status.into_http::<()>()).unwrap_err();
    Error::from_status(&status, "call", "n1")
}

async fn expire(token: &Arc<CurrentToken>) -> Error {
    reject(token, ErrorCode::CredentialExpired, EXPIRED).await
}

#[tokio::test(start_paused = true)]
async fn a_source_is_read_whenever_half_of_the_remaining_lifetime_has_passed() {
    let (script, token) = Script::start().await;
    let (renewal, started_at) = (accept(&token, 3_600).await.unwrap(), Instant::now());
    let rotate = async {
        sleep(Duration::from_secs(2_880)).await;
        script.set("second");
    };
    tokio::join!(renewal.clone().ready(), renewal.ready(), rotate);
    assert_eq!(started_at.elapsed().as_secs(), 3_150);
    assert_eq!(script.calls(), 4, "two streams share each read");
    assert_eq!(token.header().await, "Bearer second");
}

#[tokio::test(start_paused = true)]
async fn a_source_that_hangs_or_fails_delays_no_call_for_long_and_is_retried() {
    let (script, token) = Script::start().await;
    accept(&token, 60).await;
    script.set("hang");
    sleep(Duration::from_secs(30)).await;
    let started_at = Instant::now();
    for _ in 0..10 {
        assert_eq!(token.header().await, "Bearer first");
    }
    assert_eq!((started_at.elapsed(), script.calls()), (WAIT_WITH_TOKEN, 2));
    sleep(Duration::from_secs(10)).await;
    let error = expire(&token).await;
    assert!(error.to_string().contains("has not given a token for 10 s"), "{error}");

    script.set("fail");
    sleep(READ_TIMEOUT).await;
    for _ in 0..100 {
        let error = expire(&token).await;
        assert!(error.is_unavailable() && error.to_string().contains("is down"), "{error}");
        sleep(Duration::from_millis(100)).await;
    }
    assert!(script.calls() < 10, "{} calls", script.calls());
    script.set("second");
    sleep(PAUSE_MAX).await;
    assert_eq!(token.header().await, "Bearer second");
}

#[tokio::test(start_paused = true)]
async fn a_revocation_is_final_once_the_source_has_been_read_again() {
    for next in ["first", "second"] {
        let (script, token) = Script::start().await;
        accept(&token, 3_600).await;
        sleep(Duration::from_secs(1)).await;
        script.set(next);
        assert_ne!(reject(&token, ErrorCode::CredentialExpired, "").await.retry(), Retry::Never);
        assert!(reject(&token, ErrorCode::CredentialExpired, "").await.is_denied());
        assert_eq!(script.calls(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn an_invalid_token_is_retried_only_after_a_login_and_for_a_limited_time() {
    let (_, token) = Script::start().await;
    assert!(reject(&token, ErrorCode::Unauthenticated, "").await.is_denied());
    assert!(expire(&token).await.is_denied());
    accept(&token, 3_600).await;
    for is_final in [false, false, true] {
        assert_eq!(reject(&token, ErrorCode::Unauthenticated, "").await.is_denied(), is_final);
        sleep(NEW_KEY_TIMEOUT / 2).await;
    }
}

#[tokio::test]
async fn a_fixed_token_is_not_renewed_and_its_error_says_so() {
    let token = CurrentToken::new(TokenSource::Text(Secret::new("fixed"))).await.unwrap();
    assert!(accept(&token, 60).await.is_none());
    let error = expire(&token).await;
    assert!(error.is_denied() && error.to_string().contains("use a token file"), "{error}");
}

#[tokio::test]
async fn a_source_without_one_token_is_named_and_its_output_is_not_shown() {
    let command = |text: &str| TokenSource::Command(text.to_owned());
    for (source, expected) in [
        (command("exit 3"), "the token command failed (exit status: 3)"),
        (command("true"), "the output of the token command is empty"),
        (command("echo secret; echo secret"), "has more than one line"),
        (command("exec yes secret 2>/dev/null"), "longer than 15 KiB"),
        (TokenSource::File("/dev/zero".into()), "the token file /dev/zero is empty"),
        (TokenSource::File("eyJ.secret.x".into()), "is itself a token"),
    ] {
        let error = CurrentToken::new(source).await.unwrap_err();
        assert!(error.contains(expected) && !error.contains("secret"), "{error}");
    }
}
