//! Requests and responses for cluster membership changes. The decisions are made in `posthouse`.
//!
//! ```text
//! question: join                                            the asking node wants to join
//!           join 07d1c6a92e5bf038 10.0.0.4:25672 rabbit@d   another one does: id, address and name
//!           forget rabbit@c                                 a node is to be taken out
//! answer:   done                                            and the cluster from then on, in the form of `node_file`
//!           refused the reason, in one line
//! ```

use std::net::SocketAddr;

use bytes::Bytes;

use crate::membership::node_file::Cluster;

/// A membership request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request {
    /// The requesting node wants to join.
    Join,
    /// A join request, forwarded by the node that received it.
    JoinFor(Newcomer),
    /// Remove a node.
    Forget {
        /// Its name.
        name: String,
    },
}

/// A node that wants to join.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Newcomer {
    /// Its identity.
    pub id: u64,
    /// Where it was reached.
    pub address: SocketAddr,
    /// Its name.
    pub name: String,
}

/// The cluster after the change, or the reason for refusing it.
pub type Reply = Result<Cluster, String>;

impl Request {
    /// Encodes the request.
    pub fn encode(&self) -> Bytes {
        let text = match self {
            Self::Join => "join".to_owned(),
            Self::JoinFor(Newcomer { id, address, name }) => format!("join {id:016x} {address} {name}"),
            Self::Forget { name } => format!("forget {name}"),
        };
        text.into()
    }

    /// Decodes a request; `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let text = str::from_utf8(bytes).ok()?;
        if text == "join" {
            return Some(Self::Join);
        }
        if let Some(name) = text.strip_prefix("forget ") {
            return Some(Self::Forget { name: name.to_owned() });
        }
        let mut fields = text.strip_prefix("join ")?.splitn(3, ' ');
        let id = u64::from_str_radix(fields.next()?, 16).ok()?;
        let address = fields.next()?.parse().ok()?;
        Some(Self::JoinFor(Newcomer { id, address, name: fields.next()?.to_owned() }))
    }
}

/// Encodes a reply.
pub fn encode_reply(reply: &Reply) -> Bytes {
    match reply {
        Ok(cluster) => format!("done\n{}", cluster.text()).into(),
        Err(reason) => format!("refused {reason}").into(),
    }
}

/// Decodes a reply; `None` if the bytes are malformed.
pub fn decode_reply(bytes: &[u8]) -> Option<Reply> {
    let text = str::from_utf8(bytes).ok()?;
    match text.strip_prefix("refused ") {
        Some(reason) => Some(Err(reason.to_owned())),
        None => Cluster::read(text.strip_prefix("done\n")?.lines()).ok()?.map(Ok),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::membership::node_file::Member;

    proptest! {
        #[test]
        fn requests_and_replies_are_read_back(
            (id, port, number) in any::<(u64, u16, u16)>(),
            name in "[a-z]{1,9}@[a-z.]{1,9}",
            reason in "[^\n]{1,40}",
        ) {
            let address = SocketAddr::from(([10, 0, 0, 4], port));
            let newcomer = Newcomer { id, address, name: name.clone() };
            for request in [Request::Join, Request::JoinFor(newcomer), Request::Forget { name: name.clone() }] {
                prop_assert_eq!(Request::decode(&request.encode()), Some(request));
            }
            let members = vec![Member { number: number.max(1), id, name, address: Some(address) }];
            let cluster = Cluster { id: [7; 16], members, former: vec![(1, number)], is_as_made: false };
            for reply in [Ok(cluster), Err(reason)] {
                prop_assert_eq!(decode_reply(&encode_reply(&reply)), Some(reply));
            }
        }

        #[test]
        fn any_bytes_are_read_or_refused(
            bytes in prop::collection::vec(any::<u8>(), 0..60),
            prefix in "(join |forget |done\n)?",
        ) {
            let bytes = [prefix.as_bytes(), &bytes].concat();
            let _ = (Request::decode(&bytes), decode_reply(&bytes));
        }
    }
}
