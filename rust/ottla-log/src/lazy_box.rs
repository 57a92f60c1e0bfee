//! State that most of a broker's partitions never use, and that takes one pointer until it is first modified.

use std::collections::VecDeque;
use std::ops::{Deref, DerefMut};

/// A type whose default value can be shared.
pub trait Empty: Default + 'static {
    /// Returns a value that equals the default.
    fn empty() -> &'static Self;
}

impl<T: 'static> Empty for VecDeque<T> {
    fn empty() -> &'static Self {
        const { &Self::new() }
    }
}

/// A `T` that starts as the default value, and is allocated at the first mutable access.
#[derive(Clone, Debug, Default)]
pub struct LazyBox<T>(Option<Box<T>>);

impl<T> LazyBox<T> {
    /// Returns the value if it is allocated. Use it for changes that have no effect on the default value.
    pub fn allocated(&mut self) -> Option<&mut T> {
        self.0.as_deref_mut()
    }
}

impl<T> From<T> for LazyBox<T> {
    fn from(value: T) -> Self {
        Self(Some(Box::new(value)))
    }
}

impl<T: Empty> Deref for LazyBox<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_deref().unwrap_or_else(|| T::empty())
    }
}

impl<T: Empty> DerefMut for LazyBox<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.get_or_insert_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_mutable_access_allocates() {
        let mut numbers = LazyBox::<VecDeque<u8>>::default();
        assert!(numbers.is_empty() && numbers.allocated().is_none());
        numbers.push_back(1);
        assert_eq!(numbers.allocated(), Some(&mut VecDeque::from([1])));
    }
}
