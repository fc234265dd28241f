use futures::FutureExt;
use futures::future::{BoxFuture, join_all, pending, ready};
use futures::stream::{self, StreamExt};
use tonic::Code;
use tonic::body::Body;
use tonic::codec::EncodeBody;
use tonic::codegen::http::Response;

use super::*;

/// A connection on which `Append` hangs, and each shared call gets the response of `respond`.
fn connection(respond: fn() -> Response<Body>) -> Channel {
    Channel::new(move |request| {
        if request.uri().path() == v1::AppendEachRequest::PATH {
            ready(Ok(respond())).boxed()
        } else {
            pending().boxed()
        }
    })
}

/// Starts an append.
fn start(channel: &Channel) -> BoxFuture<'static, Outcome> {
    let mut append = send(channel.clone(), Bytes::new()).boxed();
    assert!((&mut append).now_or_never().is_none());
    append
}

#[tokio::test(start_paused = true)]
async fn an_append_gets_its_result_although_others_of_its_call_are_slow_or_dropped() {
    let channel = connection(|| {
        let results = [0, 2].map(|id| {
            let appended = v1::AppendStreamResponse { offset: id, ..<_>::default() };
            v1::AppendEachResponse::new(id, Ok(appended)).to_bytes()
        });
        let messages = stream::iter(results).chain(stream::pending()).map(Ok::<_, Status>);
        let body = EncodeBody::new_client(quipu_proto::BytesCodec, messages, None, None);
        Response::new(Body::new(body))
    });
    let [_alone, dropped, slow, fast] = [&channel; 4].map(start);
    drop(dropped);
    assert_eq!(v1::AppendStreamResponse::from_bytes(fast.await.unwrap()).unwrap().offset, 2);
    assert!(slow.now_or_never().is_none());
}

#[tokio::test(start_paused = true)]
async fn each_append_of_a_failed_call_gets_the_reason_and_the_next_opens_a_new_call() {
    let channel = connection(|| Status::unauthenticated("").into_http());
    let _alone = start(&channel);
    for count in [CALL_APPENDS_IN_FLIGHT_MAX + 2, 1] {
        for outcome in join_all((0..count).map(|_| start(&channel))).await {
            assert_eq!(outcome.unwrap_err().code(), Code::Unauthenticated);
        }
    }
}
