//! The stream that listings and watches return.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};

use futures_util::stream::{BoxStream, Stream, StreamExt};

use crate::{Listed, Result};

/// A [`Stream`] that ends after its first error.
#[must_use = "a stream does nothing until it is read"]
pub struct Items<T> {
    stream: BoxStream<'static, Result<T>>,
    skipped: Arc<AtomicUsize>,
}

impl<T> Items<T> {
    pub(super) fn new(stream: impl Stream<Item = Result<T>> + Send + 'static) -> Self {
        Self { stream: stream.fuse().boxed(), skipped: Arc::default() }
    }

    /// Returns the next item, or `None` at the end. No item is lost if the future is dropped.
    pub async fn next(&mut self) -> Result<Option<T>> {
        self.stream.next().await.transpose()
    }
}

impl Items<Listed> {
    /// Sets the counter behind [`skipped`](Self::skipped), which the stream updates.
    pub(super) fn with_skipped_counter(self, skipped: Arc<AtomicUsize>) -> Self {
        Self { skipped, ..self }
    }

    /// Returns the number of keys that a query may have missed because they exceed a limit of its index. It is known
    /// after the first [`next`](Self::next). [`Listing::skipped`](crate::Listing::skipped) lists them.
    pub fn skipped(&self) -> usize {
        self.skipped.load(Ordering::Relaxed)
    }
}

impl<T> Stream for Items<T> {
    type Item = Result<T>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.stream.poll_next_unpin(context)
    }
}

impl<T> fmt::Debug for Items<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Items")
    }
}
