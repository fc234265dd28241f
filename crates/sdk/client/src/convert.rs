//! Conversions of arguments. Unlike `Into`, they accept borrowed values, which they copy.

use std::borrow::Cow;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};

/// The name of a topic, a group or a circuit breaker: any string, owned or borrowed.
pub trait IntoName {
    /// Converts the name. An owned `Arc<str>` is shared, and any other string is copied.
    fn into_name(self) -> Arc<str>;
}

/// The key, value or header value of an event: any text or bytes, owned or borrowed.
pub trait IntoPayload {
    /// Converts the value. An owned value is moved, and a borrowed one is copied.
    fn into_payload(self) -> Bytes;
}

/// Implements a conversion for owned types by `From`.
macro_rules! by_from {
    ($conversion:ident::$method:ident -> $target:ty: $($source:ty),+) => {
        $(impl $conversion for $source {
            fn $method(self) -> $target {
                <$target>::from(self)
            }
        })+
    };
}

by_from!(IntoName::into_name -> Arc<str>: String, Box<str>, Cow<'_, str>);
by_from!(IntoPayload::into_payload -> Bytes: String, Vec<u8>, Box<[u8]>, BytesMut);

impl IntoName for Arc<str> {
    fn into_name(self) -> Self {
        self
    }
}

impl<T: AsRef<str> + ?Sized> IntoName for &T {
    fn into_name(self) -> Arc<str> {
        self.as_ref().into()
    }
}

impl IntoPayload for Bytes {
    fn into_payload(self) -> Self {
        self
    }
}

impl<T: AsRef<[u8]> + ?Sized> IntoPayload for &T {
    fn into_payload(self) -> Bytes {
        Bytes::copy_from_slice(self.as_ref())
    }
}
