//! Request header versions 1 and 2, and the table of known APIs.
//!
//! The flexible versions of an API use header version 2 (KIP-482), which adds tagged fields after the client id. The
//! client id keeps its non-compact encoding. Header version 0 was removed together with `ControlledShutdown` version 0.

use std::borrow::Cow;

use ottla_record::wire::{Reader, WireError};

/// `ApiKeys.PRODUCE`.
pub const PRODUCE: i16 = 0;
/// `ApiKeys.FETCH`.
pub const FETCH: i16 = 1;
/// `ApiKeys.OFFSET_COMMIT`.
pub const OFFSET_COMMIT: i16 = 8;
/// `ApiKeys.JOIN_GROUP`, `SYNC_GROUP` and `SHARE_FETCH`: requests whose response depends on other clients and may take
/// minutes.
pub const WAITING_FOR_OTHERS: [i16; 3] = [11, 14, 78];

const NEVER: i16 = i16::MAX;

const API_VERSIONS: i16 = 18;

/// `OTTLA_APIS` in `_protocol/versions.py`, with spare keys. All their versions are flexible.
const OTTLA_APIS: std::ops::Range<i16> = 18_000..18_100;

/// The first flexible version of each Apache Kafka 4.4 API, by key; `None` for unknown and removed APIs.
/// Source: `flexibleVersions` of Kafka's request schemas.
#[rustfmt::skip]
const FLEXIBLE_FROM: [Option<i16>; 95] = [
    /* 0 */ Some(9), Some(12), Some(6), Some(9), None, None, None, None, Some(8), Some(6),
    /* 10 */ Some(3), Some(6), Some(4), Some(4), Some(4), Some(5), Some(3), Some(NEVER), Some(3), Some(5),
    /* 20 */ Some(4), Some(2), Some(2), Some(4), Some(3), Some(3), Some(3), Some(1), Some(3), Some(2),
    /* 30 */ Some(2), Some(2), Some(4), Some(2), Some(2), Some(2), Some(2), Some(2), Some(2), Some(2),
    /* 40 */ Some(2), Some(2), Some(2), Some(2), Some(1), Some(0), Some(0), Some(NEVER), Some(1), Some(1),
    /* 50 */ Some(0), Some(0), Some(0), Some(1), Some(1), Some(0), Some(0), Some(0), Some(0), Some(0),
    /* 60 */ Some(0), Some(0), Some(0), Some(0), Some(0), Some(0), Some(0), Some(0), Some(0), Some(0),
    /* 70 */ Some(0), Some(0), Some(0), Some(0), Some(0), Some(0), Some(0), Some(0), Some(0), Some(0),
    /* 80 */ Some(0), Some(0), Some(0), Some(0), Some(0), Some(0), Some(0), Some(0), Some(0), Some(0),
    /* 90 */ Some(0), Some(0), Some(0), Some(0), Some(0),
];

/// Why a header is rejected. The connection must be closed, because no response can be encoded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    /// No API has this key.
    #[error("request of unknown API {api_key} (version {api_version})")]
    UnknownApi {
        /// The key.
        api_key: i16,
        /// The version.
        api_version: i16,
    },
    /// The header is malformed.
    #[error("malformed request header: {0}")]
    Malformed(#[from] WireError),
}

/// A request's header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RequestHeader<'a> {
    /// The API key.
    pub api_key: i16,
    /// Version of the body.
    pub api_version: i16,
    /// Returned in the response.
    pub correlation_id: i32,
    /// The client id.
    pub client_id: Option<Cow<'a, str>>,
}

impl<'a> RequestHeader<'a> {
    /// Decodes the header and leaves `reader` at the start of the body.
    pub fn read(reader: &mut Reader<'a>) -> Result<Self, HeaderError> {
        let api_key = reader.i16()?;
        let api_version = reader.i16()?;
        let flexible_from = usize::try_from(api_key)
            .ok()
            .and_then(|key| FLEXIBLE_FROM.get(key).copied().flatten())
            .or(OTTLA_APIS.contains(&api_key).then_some(0));
        // ApiVersions is accepted in any version, so that client and broker can negotiate one (KIP-511).
        let is_acceptable = api_version >= 0 || api_key == API_VERSIONS;
        let Some(flexible_from) = flexible_from.filter(|_| is_acceptable) else {
            return Err(HeaderError::UnknownApi { api_key, api_version });
        };
        let correlation_id = reader.i32()?;
        let client_id = reader.nullable_string_lossy("client id")?;
        reader.skip_tagged_fields(api_version >= flexible_from)?;
        Ok(Self {
            api_key,
            api_version,
            correlation_id,
            client_id,
        })
    }
}
