//! Keeps the most recently used connections of several databases, up to a total size.

use std::collections::BTreeMap;

/// Idle connections, each of which has an owner.
#[derive(Debug)]
pub struct IdleList<C> {
    /// Each connection and its size, by its owner and its sequence number.
    connections: BTreeMap<(u64, u64), (C, u64)>,
    /// The owner of each sequence number.
    order: BTreeMap<u64, u64>,
    next: u64,
    bytes: u64,
    bytes_max: u64,
    /// So many stay whatever their size, or a large schema would be parsed for each query.
    count_min: usize,
}

impl<C> IdleList<C> {
    /// Creates an empty list.
    #[must_use]
    pub const fn new(bytes_max: u64, count_min: usize) -> Self {
        Self {
            connections: BTreeMap::new(),
            order: BTreeMap::new(),
            next: 0,
            bytes: 0,
            bytes_max,
            count_min,
        }
    }

    /// Returns an owner that no connection has yet.
    pub const fn new_owner(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    fn remove(&mut self, (owner, number): (u64, u64)) -> Option<C> {
        let (connection, bytes) = self.connections.remove(&(owner, number))?;
        self.order.remove(&number);
        self.bytes -= bytes;
        Some(connection)
    }

    /// Removes the connection that `owner` has used last.
    pub fn take(&mut self, owner: u64) -> Option<C> {
        self.take_if(owner, |_| true)
    }

    /// Like [`take`](Self::take), among the connections that are `wanted`.
    pub fn take_if(&mut self, owner: u64, wanted: impl Fn(&C) -> bool) -> Option<C> {
        let mut own = self.connections.range((owner, 0)..=(owner, u64::MAX));
        let (&key, _) = own.rfind(|(_, (connection, _))| wanted(connection))?;
        self.remove(key)
    }

    /// Adds a connection, and returns those that no longer fit.
    pub fn put(&mut self, owner: u64, connection: C, bytes: u64) -> Vec<C> {
        self.next += 1;
        self.connections
            .insert((owner, self.next), (connection, bytes));
        self.order.insert(self.next, owner);
        self.bytes += bytes;
        let mut evicted = Vec::new();
        while self.bytes > self.bytes_max
            && self.order.len() > self.count_min
            && let Some((&number, &owner)) = self.order.first_key_value()
        {
            evicted.extend(self.remove((owner, number)));
        }
        evicted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_connections_go_until_the_rest_fits_or_is_the_minimum() {
        let mut list = IdleList::new(10, 1);
        let [one, two] = [(); 2].map(|()| list.new_owner());
        for (owner, name) in [(one, 'a'), (two, 'b'), (one, 'c')] {
            assert!(list.put(owner, name, 3).is_empty());
        }
        assert_eq!(list.take(one), Some('c'));
        assert_eq!(list.put(one, 'c', 5), ['a']);
        assert_eq!(list.put(two, 'd', 99), ['b', 'c']);
        assert_eq!((list.take(one), list.take(two)), (None, Some('d')));
        assert_eq!(list.bytes, 0);
    }
}
