//! Checks of backups.
