//! Backup and restore.

use super::Condition;

pub const BACKUP: Condition = Condition { name: "backup", ..Condition::NONE };
