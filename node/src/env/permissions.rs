//! Advice for a data directory that the node may not use.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// A user and a group, by their numbers. In a container, names mean nothing to the host.
#[derive(Clone, Copy, Debug)]
struct Owner {
    user: u32,
    group: u32,
}

impl std::fmt::Display for Owner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.user, self.group)
    }
}

/// Names the user of this process and the owner of `directory`, and the commands that help. If the directory does not
/// exist or is hidden, the owner is that of its nearest visible parent.
pub(super) fn advice(directory: &Path) -> Option<String> {
    let directory = std::path::absolute(directory).ok()?;
    let (nearest, metadata) = directory.ancestors().find_map(|path| Some((path, path.metadata().ok()?)))?;
    // SAFETY: plain system calls without arguments, which cannot fail.
    let process = unsafe { Owner { user: libc::geteuid(), group: libc::getegid() } };
    Some(describe(&directory, process, nearest, Owner { user: metadata.uid(), group: metadata.gid() }))
}

fn describe(directory: &Path, process: Owner, nearest: &Path, owner: Owner) -> String {
    let path = directory.display().to_string();
    let path = strandline_wire::shell::word(&path);
    let facts = format!("the node runs as user {process}, and {} belongs to user {owner}", nearest.display());
    // The parent may be a directory of the system, such as /var/lib, which must keep its owner.
    let create = if nearest == directory { String::new() } else { format!("mkdir -p {path} && ") };
    if process.user == owner.user {
        return format!(
            "{facts}, so a mode or the owner of a file denies the access. As root, run `{create}chown -R {process} {path} \
             && chmod -R u+rwX {path}`"
        );
    }
    format!(
        "{facts}. As root, run `{create}chown -R {process} {path}`, or run the node as that owner. For a container, run \
         `chown -R {process}` on the host's directory that is mounted there, or pass `--user {owner}`"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: Owner = Owner { user: 65532, group: 65532 };
    const ROOT: Owner = Owner { user: 0, group: 0 };

    #[test]
    fn both_users_are_named_and_no_parent_changes_its_owner() {
        let text = describe(Path::new("/var/lib/data"), NODE, Path::new("/var/lib"), ROOT);
        assert!(
            text.starts_with("the node runs as user 65532:65532, and /var/lib belongs to user 0:0."),
            "{text}"
        );
        assert!(text.contains("`mkdir -p /var/lib/data && chown -R 65532:65532 /var/lib/data`"), "{text}");
        assert!(text.ends_with("`--user 0:0`"), "{text}");
    }

    #[test]
    fn the_owner_is_not_told_to_become_the_owner() {
        let text = describe(Path::new("/my data"), NODE, Path::new("/my data"), NODE);
        assert!(text.ends_with("`chown -R 65532:65532 '/my data' && chmod -R u+rwX '/my data'`"), "{text}");
    }
}
