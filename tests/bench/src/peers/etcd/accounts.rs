//! Accounts in etcd. A transfer is a `Txn` that reads both, and one that writes them if their revisions are the same.
//!
//! The numbers of the fields are those of etcd's `rpc.proto` and `kv.proto`.

use bytes::{Bytes, BytesMut};

use super::Etcd;
use super::protobuf::{Message, field, number};
use crate::Result;
use crate::peers::load::Protocol;

/// The lists in a `TxnRequest`.
const COMPARE: u8 = 1;
const SUCCESS: u8 = 2;
const FAILURE: u8 = 3;
/// The `target` of a comparison with the revision of the last write.
const MOD_REVISION: u64 = 2;
/// That revision, for a key that does not exist.
const ABSENT: u64 = 0;

struct Account {
    revision: u64,
    balance: i64,
}

impl Etcd {
    pub(crate) async fn set_balance(&mut self, account: &str, balance: i64) -> Result<()> {
        self.put(account, balance.to_string().as_bytes()).await
    }

    pub(crate) async fn balance(&mut self, account: &str) -> Result<i64> {
        let read = accounts(&self.txn(reads(SUCCESS, &[account])).await?)?;
        Ok(read.first().ok_or("an account was not read")?.balance)
    }

    /// A `Txn` that fails reads the accounts, so that each further attempt is one request. It also compares `flag`, which
    /// must never exist.
    pub(crate) async fn transfer(&mut self, from: &str, to: &str, flag: Option<&str>) -> Result<()> {
        let mut answer = self.txn(reads(SUCCESS, &[from, to])).await?;
        loop {
            let mut request = reads(FAILURE, &[from, to]);
            let read: [Account; 2] = accounts(&answer)?.try_into().map_err(|_| "an account was not read")?;
            for ((key, amount), account) in [(from, -1), (to, 1)].into_iter().zip(read) {
                field(&mut request, COMPARE, &is_unchanged(key, account.revision));
                field(&mut request, SUCCESS, &write(key, account.balance + amount));
            }
            if let Some(flag) = flag {
                field(&mut request, COMPARE, &is_unchanged(flag, ABSENT));
            }
            answer = self.txn(request).await?;
            let has_succeeded = answer.number(2) != 0;
            if has_succeeded {
                return Ok(());
            }
        }
    }

    async fn txn(&mut self, request: BytesMut) -> Result<Message> {
        let framed: Bytes = self.call("Txn", request).await?;
        // gRPC puts a flag and the length before each message.
        Message::read(framed.slice(framed.len().min(5)..))
    }
}

/// A `TxnRequest` with a `RangeRequest` for each key in this list.
fn reads(list: u8, keys: &[&str]) -> BytesMut {
    let mut request = BytesMut::new();
    for key in keys {
        let (mut range, mut operation) = (BytesMut::new(), BytesMut::new());
        field(&mut range, 1, key.as_bytes());
        field(&mut operation, 1, &range);
        field(&mut request, list, &operation);
    }
    request
}

/// A `Compare`.
fn is_unchanged(key: &str, revision: u64) -> BytesMut {
    let mut compare = BytesMut::new();
    number(&mut compare, 2, MOD_REVISION);
    field(&mut compare, 3, key.as_bytes());
    number(&mut compare, 6, revision);
    compare
}

/// A `RequestOp` with a `PutRequest`.
fn write(key: &str, balance: i64) -> BytesMut {
    let (mut put, mut operation) = (BytesMut::new(), BytesMut::new());
    field(&mut put, 1, key.as_bytes());
    field(&mut put, 2, balance.to_string().as_bytes());
    field(&mut operation, 2, &put);
    operation
}

/// The results of the reads in a `TxnResponse`.
fn accounts(answer: &Message) -> Result<Vec<Account>> {
    let account = |operation: Bytes| -> Result<Account> {
        let range = Message::read(Message::read(operation)?.first(1)?)?;
        let stored = Message::read(range.first(2)?)?;
        Ok(Account { revision: stored.number(3), balance: std::str::from_utf8(&stored.first(5)?)?.parse()? })
    };
    answer.all(3).map(account).collect()
}
