//! Lets the caller of a read provide the memory for its response.

/// Is asked for the size of the whole response so far, before values are loaded. Returns whether that is reserved.
pub(crate) type Reserve<'a> = &'a mut dyn FnMut(usize) -> bool;

/// What a read may use.
pub(crate) struct Allowance<'a> {
    pub(crate) bytes_max: usize,
    /// Whether a range with a limit gets fewer keys and `more` if the response would exceed `bytes_max`.
    pub(crate) shortens: bool,
    pub(crate) reserve: Reserve<'a>,
}

impl Allowance<'_> {
    /// For a response that loads no values, and so is built before its size is known. It has a limit of its own.
    pub(crate) fn fit<T: prost::Message>(self, response: T) -> Fit<T> {
        match response.encoded_len() {
            bytes if (self.reserve)(bytes) => Fit::Built(response),
            bytes => Fit::Needs(bytes),
        }
    }
}

/// The outcome of a read with an [`Allowance`].
pub(crate) enum Fit<T> {
    Built(T),
    /// The memory was denied. The response would have had this size.
    Needs(usize),
}
