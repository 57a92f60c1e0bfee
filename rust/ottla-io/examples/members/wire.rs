//! The subset of Kafka's wire format that members need.

const CLIENT_ID: &str = "bench";

/// Writes fields in order.
#[derive(Default)]
pub struct Fields(pub Vec<u8>);

impl Fields {
    /// Starts a request by writing its header. Call `frame` to finish the request.
    pub fn request(api: i16, version: i16) -> Self {
        Self(vec![0; 4]).int16(api).int16(version).int32(1).string(CLIENT_ID)
    }

    pub fn bytes(mut self, raw: &[u8]) -> Self {
        self.0.extend_from_slice(raw);
        self
    }

    pub fn int16(self, value: i16) -> Self {
        self.bytes(&value.to_be_bytes())
    }

    pub fn int32(self, value: i32) -> Self {
        self.bytes(&value.to_be_bytes())
    }

    /// Writes a string with a 16-bit length prefix.
    pub fn string(self, text: &str) -> Self {
        self.int16(text.len() as i16).bytes(text.as_bytes())
    }

    pub fn null_string(self) -> Self {
        self.int16(-1)
    }

    pub fn sized(self, raw: &[u8]) -> Self {
        self.int32(raw.len() as i32).bytes(raw)
    }

    /// Writes a compact length (flexible versions): the length plus one, or 0 for null.
    pub fn compact(self, length: Option<usize>) -> Self {
        let mut left = length.map_or(0, |length| length + 1);
        let mut written = self;
        while left > 0x7f {
            written = written.bytes(&[left as u8 | 0x80]);
            left >>= 7;
        }
        written.bytes(&[left as u8])
    }

    pub fn compact_string(self, text: &str) -> Self {
        self.compact(Some(text.len())).bytes(text.as_bytes())
    }

    pub fn no_tags(self) -> Self {
        self.bytes(&[0])
    }

    /// Returns the request with its length prefix.
    pub fn frame(mut self) -> Vec<u8> {
        let length = self.0.len() as i32 - 4;
        self.0[..4].copy_from_slice(&length.to_be_bytes());
        self.0
    }
}

/// Reads one response field by field. Methods fail if it is truncated.
pub struct Answer<'a>(pub &'a [u8]);

impl<'a> Answer<'a> {
    pub fn bytes(&mut self, count: usize) -> Result<&'a [u8], String> {
        let (found, rest) = self.0.split_at_checked(count).ok_or("an answer ends too early")?;
        self.0 = rest;
        Ok(found)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], String> {
        Ok(self.bytes(N)?.try_into().expect("as many as asked for"))
    }

    pub fn int8(&mut self) -> Result<i8, String> {
        self.array().map(i8::from_be_bytes)
    }

    pub fn int16(&mut self) -> Result<i16, String> {
        self.array().map(i16::from_be_bytes)
    }

    pub fn int32(&mut self) -> Result<i32, String> {
        self.array().map(i32::from_be_bytes)
    }

    /// Reads a string. Null becomes the empty string.
    pub fn string(&mut self) -> Result<&'a str, String> {
        let length = self.int16()?.max(0);
        text(self.bytes(length as usize)?)
    }

    pub fn sized(&mut self) -> Result<&'a [u8], String> {
        let length = self.int32()?.max(0);
        self.bytes(length as usize)
    }

    /// Reads a compact length (flexible versions). Null becomes 0.
    pub fn compact(&mut self) -> Result<usize, String> {
        let mut value = 0;
        for shift in (0..35).step_by(7) {
            let [byte] = self.array()?;
            value |= usize::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(value.saturating_sub(1));
            }
        }
        Err("a length without end".into())
    }

    pub fn compact_string(&mut self) -> Result<&'a str, String> {
        let length = self.compact()?;
        text(self.bytes(length)?)
    }
}

fn text(raw: &[u8]) -> Result<&str, String> {
    std::str::from_utf8(raw).map_err(|error| error.to_string())
}
