//! What the archive needs from an object store.

use std::ops::Range;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;

use crate::error::BucketError;

/// The response to a request.
pub type BucketFuture<'a, T> = BoxFuture<'a, Result<T, BucketError>>;
/// The objects of a folder. After an error, the listing is incomplete.
pub type Listing = BoxStream<'static, Result<ListedObject, BucketError>>;

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedObject {
    /// The whole name, including the folder that was listed.
    pub name: String,
    pub bytes: u64,
}

/// Named objects, with `/` between the parts of a name. A folder's name may end in `/`.
///
/// No method blocks the calling thread. A write or a deletion that fails, or whose future is
/// dropped, may still take effect at any later time.
pub trait Bucket: Send + Sync + 'static {
    /// The location of an object, for messages.
    fn url(&self, name: &str) -> String;

    /// Writes an object atomically and durably.
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> BucketFuture<'a, ()>;

    /// Reads a range that is not empty. Returns fewer bytes, or none, if the object ends earlier.
    fn get<'a>(&'a self, name: &'a str, range: Range<u64>) -> BucketFuture<'a, Bytes>;

    /// The size of an object, if it exists.
    fn head<'a>(&'a self, name: &'a str) -> BucketFuture<'a, Option<u64>>;

    /// All objects below a folder, at any depth and in any order. The data of an unfinished write
    /// is listed under the name of its object, so that a sweep deletes it.
    fn list(&self, folder: &str) -> Listing;

    /// The sorted names of the folders directly below a folder, without that folder's name.
    fn folders<'a>(&'a self, folder: &'a str) -> BucketFuture<'a, Vec<String>>;

    /// Durably deletes an object and the data of its unfinished write, if they exist.
    fn delete<'a>(&'a self, name: &'a str) -> BucketFuture<'a, ()>;
}
