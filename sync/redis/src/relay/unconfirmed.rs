//! Which keys may have a write that no standby has confirmed, and so which replies must wait. No IO.
//!
//! Every write passes the writer's relay before it runs, so the relay can mark its keys first. Keys share the slots of
//! a fixed table, whatever their database. A command that is not listed here, such as a script, marks all keys.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use super::resp::{Part, Piece};

const SLOTS: usize = 1 << 14;
/// The slot that stands for every key.
pub(super) const ALL_KEYS: usize = SLOTS;
/// A command with more keys counts as one on all keys.
const KEYS_MAX: usize = 256;

pub(crate) struct Unconfirmed {
    slots: Vec<Slot>,
    hasher: RandomState,
}

/// What a command does with the data. The numbers are slots.
#[derive(Debug, PartialEq)]
pub(super) enum Effect {
    Nothing,
    Reads(Vec<usize>),
    /// The command changes no key, but its reply may depend on any.
    ReadsAll,
    Writes(Vec<usize>),
}

#[derive(Default)]
struct Slot {
    /// The writes that may run at any time.
    in_flight: AtomicU64,
    /// The first observation that includes all other writes.
    observation: AtomicU64,
}

/// Which arguments may be keys.
#[derive(Clone, Copy)]
enum Keys {
    First,
    AllButLast,
    All,
}

impl Unconfirmed {
    pub(crate) fn new() -> Self {
        Self {
            slots: (0..=SLOTS).map(|_| Slot::default()).collect(),
            hasher: RandomState::new(),
        }
    }

    #[rustfmt::skip]
    pub(super) fn effect(&self, command: Piece<'_>) -> Effect {
        let reads = |keys| self.slots_of(command, keys).map_or(Effect::ReadsAll, Effect::Reads);
        let writes = |keys| Effect::Writes(self.slots_of(command, keys).unwrap_or_else(|| vec![ALL_KEYS]));
        match command.name(0).bytes() {
            b"GET" | b"GETRANGE" | b"GETBIT" | b"STRLEN" | b"BITCOUNT" | b"BITPOS" | b"BITFIELD_RO" | b"TYPE" | b"TTL"
            | b"PTTL" | b"EXPIRETIME" | b"PEXPIRETIME" | b"DUMP" | b"HGET" | b"HMGET" | b"HGETALL" | b"HKEYS" | b"HVALS"
            | b"HLEN" | b"HEXISTS" | b"HSTRLEN" | b"HSCAN" | b"HRANDFIELD" | b"HTTL" | b"HPTTL" | b"LRANGE" | b"LLEN"
            | b"LINDEX" | b"LPOS" | b"SMEMBERS" | b"SISMEMBER" | b"SMISMEMBER" | b"SCARD" | b"SSCAN" | b"SRANDMEMBER"
            | b"ZRANGE" | b"ZREVRANGE" | b"ZRANGEBYSCORE" | b"ZREVRANGEBYSCORE" | b"ZRANGEBYLEX" | b"ZREVRANGEBYLEX"
            | b"ZSCORE" | b"ZMSCORE" | b"ZRANK" | b"ZREVRANK" | b"ZCARD" | b"ZCOUNT" | b"ZLEXCOUNT" | b"ZSCAN"
            | b"ZRANDMEMBER" | b"XRANGE" | b"XREVRANGE" | b"XLEN" | b"XPENDING" | b"GEOPOS" | b"GEODIST" | b"GEOHASH"
            | b"GEOSEARCH" | b"JSON.GET" => reads(Keys::First),
            b"MGET" | b"EXISTS" | b"TOUCH" | b"SINTER" | b"SUNION" | b"SDIFF" | b"SINTERCARD" | b"ZINTER" | b"ZUNION"
            | b"ZDIFF" | b"PFCOUNT" | b"XREAD" | b"XINFO" | b"OBJECT" => reads(Keys::All),
            b"SET" | b"SETEX" | b"PSETEX" | b"SETNX" | b"GETSET" | b"GETEX" | b"GETDEL" | b"APPEND" | b"SETRANGE"
            | b"SETBIT" | b"BITFIELD" | b"INCR" | b"INCRBY" | b"INCRBYFLOAT" | b"DECR" | b"DECRBY" | b"EXPIRE"
            | b"PEXPIRE" | b"EXPIREAT" | b"PEXPIREAT" | b"PERSIST" | b"RESTORE" | b"MOVE" | b"HSET" | b"HMSET"
            | b"HSETNX" | b"HDEL" | b"HINCRBY" | b"HINCRBYFLOAT" | b"HEXPIRE" | b"HPEXPIRE" | b"LPUSH" | b"RPUSH"
            | b"LPUSHX" | b"RPUSHX" | b"LPOP" | b"RPOP" | b"LREM" | b"LSET" | b"LTRIM" | b"LINSERT" | b"SADD" | b"SREM"
            | b"SPOP" | b"ZADD" | b"ZREM" | b"ZINCRBY" | b"ZPOPMIN" | b"ZPOPMAX" | b"ZREMRANGEBYSCORE"
            | b"ZREMRANGEBYRANK" | b"ZREMRANGEBYLEX" | b"XADD" | b"XDEL" | b"XTRIM" | b"XACK" | b"XCLAIM"
            | b"XAUTOCLAIM" | b"PFADD" | b"GEOADD" | b"JSON.SET" => writes(Keys::First),
            b"BLPOP" | b"BRPOP" | b"BRPOPLPUSH" | b"BLMOVE" | b"BZPOPMIN" | b"BZPOPMAX" | b"MSET" | b"MSETNX"
            | b"SMOVE" => writes(Keys::AllButLast),
            b"DEL" | b"UNLINK" | b"RENAME" | b"RENAMENX" | b"COPY" | b"RPOPLPUSH" | b"LMOVE" | b"LMPOP" | b"BLMPOP"
            | b"ZMPOP" | b"BZMPOP" | b"SINTERSTORE" | b"SUNIONSTORE" | b"SDIFFSTORE" | b"ZINTERSTORE" | b"ZUNIONSTORE"
            | b"ZDIFFSTORE" | b"ZRANGESTORE" | b"BITOP" | b"PFMERGE" | b"XREADGROUP" | b"XGROUP" => writes(Keys::All),
            b"PING" | b"ECHO" | b"TIME" | b"AUTH" | b"HELLO" | b"SELECT" | b"CLIENT" | b"COMMAND" | b"SCRIPT" | b"MULTI"
            | b"DISCARD" | b"WATCH" | b"UNWATCH" | b"RESET" | b"QUIT" | b"READONLY" | b"READWRITE" => Effect::Nothing,
            b"FUNCTION" if command.name(1).bytes() == b"KILL" => Effect::Nothing,
            // The commands of a transaction have marked their own keys.
            b"EXEC" | b"KEYS" | b"SCAN" | b"DBSIZE" | b"RANDOMKEY" | b"INFO" | b"MEMORY" | b"CONFIG" | b"ACL"
            | b"SLOWLOG" | b"LATENCY" | b"ROLE" | b"WAIT" | b"WAITAOF" | b"EVAL_RO" | b"EVALSHA_RO" | b"FCALL_RO"
            | b"SORT_RO" | b"PUBLISH" | b"SPUBLISH" | b"PUBSUB" | b"SUBSCRIBE" | b"PSUBSCRIBE" | b"SSUBSCRIBE"
            | b"UNSUBSCRIBE" | b"PUNSUBSCRIBE" | b"SUNSUBSCRIBE" | b"MONITOR" | b"SYNC" | b"PSYNC" | b"REPLCONF" => {
                Effect::ReadsAll
            }
            _ => Effect::Writes(vec![ALL_KEYS]),
        }
    }

    /// Call this before the write is sent to the server.
    pub(super) fn begin(&self, slots: &[usize]) {
        for slot in slots {
            self.slots[*slot].in_flight.fetch_add(1, SeqCst);
        }
    }

    /// Call this once the write has run or never will, with the number of an observation that begins later.
    pub(super) fn end(&self, slots: &[usize], observation: u64) {
        for slot in slots {
            self.slots[*slot].observation.fetch_max(observation, SeqCst);
            self.slots[*slot].in_flight.fetch_sub(1, SeqCst);
        }
    }

    /// The observation that must be confirmed before a reply about these slots is sent. `next` has not begun yet.
    pub(super) fn needed(&self, slots: &[usize], next: u64) -> u64 {
        let needed = |slot: &usize| match self.slots[*slot].in_flight.load(SeqCst) {
            0 => self.slots[*slot].observation.load(SeqCst).min(next),
            _ => next,
        };
        slots.iter().map(needed).fold(needed(&ALL_KEYS), u64::max)
    }

    /// `None` if the keys are unknown or too many.
    fn slots_of(&self, command: Piece<'_>, keys: Keys) -> Option<Vec<usize>> {
        let slot = |key: &[u8]| {
            let hash = self.hasher.hash_one(key) % SLOTS as u64;
            usize::try_from(hash).unwrap_or(ALL_KEYS)
        };
        let mut arguments = command.words().skip(1).map(slot);
        if matches!(keys, Keys::First) {
            return Some(vec![arguments.next()?]);
        }
        let mut slots = Vec::from_iter(arguments.take(KEYS_MAX + 1));
        let is_known = command.part == Part::Whole && slots.len() <= KEYS_MAX;
        if matches!(keys, Keys::AllButLast) {
            slots.pop();
        }
        is_known.then_some(slots)
    }
}
