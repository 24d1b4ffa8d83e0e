//! A transport that records the messages between members.

use async_trait::async_trait;
use bytes::Bytes;
use sqlrep_core::memory::ChannelTransport;
use sqlrep_core::{
    FrameReceiver, FrameSender, Lane, Link, NodeId, Peer, Transport, TransportError, describe_frame,
};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::time::Instant;

/// The sender and the receiver.
type Way = (NodeId, NodeId);

/// The messages since the last call to `take`, without heartbeats and repetitions.
#[derive(Default)]
pub(crate) struct Messages {
    lines: Vec<(Instant, Way, String)>,
    last: BTreeMap<Way, String>,
}

impl Messages {
    fn add(&mut self, way: Way, message: String) {
        let background = ["heartbeat", "Echo", "KeyAges"];
        let is_background = background.iter().any(|it| message.starts_with(it));
        if is_background || self.last.get(&way) == Some(&message) {
            return;
        }
        self.last.insert(way, message.clone());
        self.lines.push((Instant::now(), way, message));
    }

    /// Returns the messages in time order. Simultaneous messages are sorted by node, so that the
    /// result does not depend on task scheduling.
    pub(crate) fn take(&mut self) -> String {
        self.last.retain(|_, message| message.starts_with("stored"));
        let mut lines = std::mem::take(&mut self.lines);
        lines.sort_by_key(|(at, way, _)| (*at, *way));
        let line = |(_, (from, to), message)| format!("{from} → {to}: {message}\n");
        lines.into_iter().map(line).collect()
    }
}

pub(crate) struct RecordingTransport {
    pub(crate) transport: ChannelTransport,
    pub(crate) from: NodeId,
    pub(crate) messages: Arc<Mutex<Messages>>,
}

/// One direction of a link.
struct Direction<T> {
    frames: T,
    lane: Lane,
    way: Way,
    messages: Arc<Mutex<Messages>>,
}

#[async_trait]
impl FrameSender for Direction<Box<dyn FrameSender>> {
    async fn send(&mut self, frame: Bytes) -> Result<(), TransportError> {
        let message = describe_frame(self.lane, true, &frame);
        self.messages.lock().unwrap().add(self.way, message);
        self.frames.send(frame).await
    }
}

#[async_trait]
impl FrameReceiver for Direction<Box<dyn FrameReceiver>> {
    async fn receive(&mut self) -> Result<Option<Bytes>, TransportError> {
        let frame = self.frames.receive().await?;
        if let Some(frame) = &frame {
            let message = describe_frame(self.lane, false, frame);
            self.messages.lock().unwrap().add(self.way, message);
        }
        Ok(frame)
    }
}

#[async_trait]
impl Transport for RecordingTransport {
    async fn connect(
        &self,
        node: Option<NodeId>,
        peer: &Peer,
        lane: Lane,
    ) -> Result<Link, TransportError> {
        let link = self.transport.connect(node, peer, lane).await?;
        let Some(to) = node else { return Ok(link) };
        let messages = &self.messages;
        Ok(Link {
            sender: Box::new(Direction {
                frames: link.sender,
                lane,
                way: (self.from, to),
                messages: messages.clone(),
            }),
            receiver: Box::new(Direction {
                frames: link.receiver,
                lane,
                way: (to, self.from),
                messages: messages.clone(),
            }),
        })
    }

    async fn accept(&self) -> Option<(NodeId, Lane, Link)> {
        self.transport.accept().await
    }

    fn close(&self) {
        self.transport.close();
    }
}
