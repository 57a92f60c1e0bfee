//! How far a connection is let in: decided by Python when it authenticates its peer.

/// Names a principal at an address, to which the permission table grants things. Given out by Python, from 1 on.
pub type PrincipalId = u32;

/// What a connection may be served without asking Python.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Admission {
    /// Everything: there is no authorizer, or it allows this principal everything.
    #[default]
    Everything,
    /// What the permission table grants.
    Granted(PrincipalId),
    /// It is still to be asked whose it is: its peer has shown a certificate.
    Unidentified,
    /// Nothing: its peer is not authenticated. All its requests go to Python.
    Nothing,
    /// Nothing, and what it sends are SASL tokens without a request header (`SaslHandshake` 0).
    Tokens,
}

impl Admission {
    /// Whose permissions count, if any do.
    pub fn principal(self) -> Option<PrincipalId> {
        match self {
            Self::Granted(principal) => Some(principal),
            Self::Everything | Self::Unidentified | Self::Nothing | Self::Tokens => None,
        }
    }

    /// Whether Produce and Fetch are served here.
    pub fn is_let_in(self) -> bool {
        matches!(self, Self::Everything | Self::Granted(_) | Self::Unidentified)
    }
}
