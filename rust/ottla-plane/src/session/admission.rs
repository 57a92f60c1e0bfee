//! A connection's authentication and authorization state, which Python sets when it authenticates the peer.

/// Identifies a principal and client address in the permission cache. Python assigns ids from 1.
pub type PrincipalId = u32;

/// Which of a connection's requests the data plane may serve without Python.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Admission {
    /// All requests: there is no authorizer, or it allows this principal every operation.
    #[default]
    Everything,
    /// The requests that the cached authorization decisions allow for this principal.
    Granted(PrincipalId),
    /// The peer has presented a certificate, and Python has yet to resolve its principal.
    Unidentified,
    /// No requests: the peer is not authenticated, so all its requests go to Python.
    Nothing,
    /// No requests: the connection's frames are SASL tokens without a request header (`SaslHandshake` version 0).
    Tokens,
}

impl Admission {
    /// Returns the principal to authorize, if any.
    pub fn principal(self) -> Option<PrincipalId> {
        match self {
            Self::Granted(principal) => Some(principal),
            Self::Everything | Self::Unidentified | Self::Nothing | Self::Tokens => None,
        }
    }

    /// Returns whether the data plane serves this connection's Produce and Fetch requests.
    pub fn is_admitted(self) -> bool {
        matches!(self, Self::Everything | Self::Granted(_) | Self::Unidentified)
    }
}
