//! Resolves service names through SRV records, which include the ports (RFC 2782).

use hickory_resolver::TokioResolver;
use hickory_resolver::proto::rr::RData;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;

/// Resolves a service name with the system's name servers.
pub(crate) async fn resolve(service: &str) -> io::Result<Vec<String>> {
    let resolver = TokioResolver::builder_tokio().and_then(|builder| builder.build());
    resolve_service(&resolver.map_err(io::Error::other)?, service).await
}

/// Resolves the SRV records of a service to addresses.
async fn resolve_service(resolver: &TokioResolver, service: &str) -> io::Result<Vec<String>> {
    let found = resolver.srv_lookup(service).await;
    let found = found.map_err(io::Error::other)?;
    let targets = found
        .answers()
        .iter()
        .filter_map(|record| match &record.data {
            RData::SRV(srv) => Some((srv.target.clone(), srv.port)),
            _ => None,
        });
    let mut resolved = BTreeSet::new();
    for (target, port) in targets {
        // Skip a target that has no address yet; a later attempt will find it.
        let Ok(addresses) = resolver.lookup_ip(target).await else {
            continue;
        };
        resolved.extend(addresses.iter().map(|ip| SocketAddr::new(ip, port)));
    }
    Ok(resolved.iter().map(ToString::to_string).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hickory_resolver::config::{ConnectionConfig, NameServerConfig, ResolverConfig};
    use hickory_resolver::net::runtime::TokioRuntimeProvider;
    use hickory_resolver::proto::op::Message;
    use hickory_resolver::proto::rr::rdata::{A, SRV};
    use hickory_resolver::proto::rr::{Name, Record, RecordType};
    use std::net::Ipv4Addr;
    use tokio::net::UdpSocket;

    fn name(text: &str) -> Name {
        Name::from_ascii(text).unwrap()
    }

    /// Returns the DNS records for two nodes, and for a third that has no address yet.
    fn records(queried: &Name, kind: RecordType) -> Vec<RData> {
        let srv = |port, target| RData::SRV(SRV::new(0, 0, port, name(target)));
        match (queried.to_ascii().as_str(), kind) {
            ("_raft._tcp.db.test.", RecordType::SRV) => vec![
                srv(4002, "db-1.test."),
                srv(5002, "db-0.test."),
                srv(4002, "db-2.test."),
            ],
            ("db-0.test.", RecordType::A) => vec![RData::A(A(Ipv4Addr::new(10, 0, 0, 7)))],
            ("db-1.test.", RecordType::A) => vec![RData::A(A(Ipv4Addr::new(10, 0, 0, 9)))],
            _ => Vec::new(),
        }
    }

    async fn serve_dns(server: UdpSocket) {
        let mut datagram = [0; 1500];
        while let Ok((bytes, from)) = server.recv_from(&mut datagram).await {
            let mut message = Message::from_vec(&datagram[..bytes])
                .unwrap()
                .into_response();
            let query = message.queries[0].clone();
            let found = records(query.name(), query.query_type());
            let record = |data| Record::from_rdata(query.name().clone(), 1, data);
            message.add_answers(found.into_iter().map(record));
            let reply = message.to_vec().unwrap();
            server.send_to(&reply, from).await.unwrap();
        }
    }

    #[tokio::test]
    async fn service_name_resolves_to_node_addresses_with_ports() {
        let server = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = server.local_addr().unwrap();
        let mut connection = ConnectionConfig::udp();
        connection.port = address.port();
        let server_of_names = NameServerConfig::new(address.ip(), true, vec![connection]);
        let config = ResolverConfig::from_name_servers(vec![server_of_names]);
        let resolver = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
        let resolver = resolver.build().unwrap();
        tokio::spawn(serve_dns(server));
        let found = resolve_service(&resolver, "_raft._tcp.db.test.")
            .await
            .unwrap();
        assert_eq!(found, ["10.0.0.7:5002", "10.0.0.9:4002"]);
        assert!(
            resolve_service(&resolver, "_none._tcp.db.test.")
                .await
                .is_err()
        );
    }
}
