//! The methods of `#[async_impl]` behave like those of `#[async_trait]`.

use async_trait::async_trait;
use sqlrep_async_impl::async_impl;
use std::borrow::Cow;
use std::sync::Arc;

#[async_trait]
trait Text: Send {
    async fn append(&mut self, first: &str, others: (Option<&str>, Cow<'_, str>));
    async fn count_owners(&self, unused: Arc<()>, same: &Arc<()>) -> usize;
    async fn finish(self: Box<Self>) -> String;
}

struct Buffer(String);

#[async_impl]
impl Text for Buffer {
    async fn append(&mut self, first: &str, (second, third): (Option<&str>, Cow<'_, str>)) {
        self.0.extend([first, second.unwrap_or_default(), &third]);
    }

    async fn count_owners(&self, _: Arc<()>, same: &Arc<()>) -> usize {
        Arc::strong_count(same)
    }

    async fn finish(mut self: Box<Self>) -> String {
        self.0.push('.');
        self.0
    }
}

#[tokio::test]
async fn a_method_runs_only_when_it_is_awaited() {
    let mut text: Box<dyn Text> = Box::new(Buffer(String::new()));
    drop(text.append("dropped", (None, "".into())));
    text.append("a", (Some("b"), "c".into())).await;
    assert_eq!(text.finish().await, "abc.");
}

#[tokio::test]
async fn an_unused_argument_lives_until_the_method_ends() {
    let (text, guard) = (Buffer(String::new()), Arc::new(()));
    assert_eq!(text.count_owners(guard.clone(), &guard).await, 2);
    assert_eq!(Arc::strong_count(&guard), 1);
}
