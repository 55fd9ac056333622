//! A lock for state that the journal's thread and the runtime's threads both use for each acknowledgement.
//!
//! A waiter for the lock of `parking_lot` yields its processor before it sleeps, and Linux then lets all other threads use
//! their time slices first. That takes milliseconds, though the lock is free again after microseconds. A waiter for the
//! standard library's lock sleeps, and is woken as soon as the lock is free.

pub use std::sync::MutexGuard;
use std::sync::PoisonError;

/// The standard library's lock, without poisoning.
#[derive(Debug, Default)]
pub struct Mutex<T>(std::sync::Mutex<T>);

impl<T> Mutex<T> {
    /// Creates a lock that is free.
    pub const fn new(value: T) -> Self {
        Mutex(std::sync::Mutex::new(value))
    }

    /// Waits for the lock. A panic of an earlier holder is ignored.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
