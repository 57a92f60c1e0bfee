//! Rejections of produced batches, with the codes of Kafka's `Errors`.

use crate::batch::BatchError;
use crate::compression::CompressionError;
use crate::records::RecordsError;

pub(crate) const UNKNOWN_SERVER_ERROR: i16 = -1;
pub(crate) const CORRUPT_MESSAGE: i16 = 2;
pub(crate) const MESSAGE_TOO_LARGE: i16 = 10;
pub(crate) const INVALID_TIMESTAMP: i16 = 32;
pub(crate) const UNSUPPORTED_COMPRESSION_TYPE: i16 = 76;
pub(crate) const INVALID_RECORD: i16 = 87;

/// The rejection of a batch, as reported in the Produce response.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProduceRejection {
    /// Kafka's error code.
    pub code: i16,
    /// For the response's `error_message`.
    pub message: String,
    /// `(index of the record in the batch, message)`, for responses from v8 on.
    pub record_errors: Vec<(i32, Option<String>)>,
    /// Whether the request itself is invalid. Kafka reports such errors before it looks up the log.
    pub is_of_request: bool,
}

pub(crate) fn reject(code: i16, message: impl Into<String>) -> ProduceRejection {
    ProduceRejection {
        code,
        message: message.into(),
        record_errors: Vec::new(),
        is_of_request: false,
    }
}

impl ProduceRejection {
    pub(crate) fn of_request(self) -> Self {
        Self {
            is_of_request: true,
            ..self
        }
    }
}

impl From<BatchError> for ProduceRejection {
    fn from(error: BatchError) -> Self {
        let code = match error {
            BatchError::UnknownCodec { .. } => UNKNOWN_SERVER_ERROR, // surprising, but matches Kafka
            _ => CORRUPT_MESSAGE,
        };
        reject(code, error.to_string())
    }
}

impl From<RecordsError> for ProduceRejection {
    fn from(error: RecordsError) -> Self {
        match error {
            RecordsError::Batch(error) => error.into(),
            RecordsError::Compression(CompressionError::ExpansionLimit { .. }) => {
                reject(MESSAGE_TOO_LARGE, error.to_string())
            }
            // Matches Kafka, where the codec library's exception has no specific error code.
            RecordsError::Compression(_) => reject(UNKNOWN_SERVER_ERROR, error.to_string()),
            _ => reject(INVALID_RECORD, error.to_string()),
        }
    }
}
