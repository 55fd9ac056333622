//! `strandline cluster recover`: the way back after the majority of the voters is lost for good.

use crate::exit::{Exit, Failure};
use crate::output::{Output, time_of_ms};
use crate::table::{facts, table};
use serde_json::{Value, json};
use std::fs::DirBuilder;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;
use strandline_node::config::{self, ConfigFile, NodeConfig, Sources};
use strandline_node::recover::{OtherNode, Partitions, RecoverError, StoppedNode};

/// Topics that are listed by name.
const TOPICS_SHOWN: usize = 10;

/// Make one node the whole cluster again, after the majority of the voters was lost for good
///
/// Run it on the machine of a stopped node that still has its data. Without --yes it changes nothing: it
/// shows what the node's copy of the metadata has, and what would be given up. If several nodes have
/// survived, compare their copies and recover the one with the highest position. Surviving nodes rejoin
/// automatically when they are started.
///
/// If only fewer than half of the voters are lost, or the others can still be started, this command is not
/// needed.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline cluster recover --data-dir /var/lib/strandline
    strandline cluster recover --data-dir /var/lib/strandline --compare /mnt/node-5
    strandline cluster recover --config /etc/strandline/node.toml --yes

While it runs, the command keeps a copy of the metadata in a new directory under $TMPDIR, which only its \
owner can enter. The copy contains the users' keys and the credentials for other clusters.

The previous metadata is kept in raft.before-recovery-N in the data directory. You can delete it once the \
cluster works again. If you have recovered two nodes, the one that starts second exits, and says how to make \
it follow the first.

Exits with 6 if a majority of the voters still works, if a voter may run and cannot be asked, if a compared copy is
newer, or if the bucket of tiered topics cannot be read.")]
pub struct RecoverArgs {
    /// Data directory of the stopped node
    #[arg(long, value_name = "DIR", required_unless_present = "config")]
    pub data_dir: Option<PathBuf>,
    /// Configuration file of the node: names its data directory, its bucket, and the certificates if nodes use
    /// TLS among themselves
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Data directory of another node, or a copy of it, to find the newest one; may be repeated
    #[arg(long, value_name = "DIR")]
    pub compare: Vec<PathBuf>,
    /// Do not read the bucket; tiered topics lose the records that were uploaded after this copy was written
    /// and are on no disk. Their objects may be deleted
    #[arg(long)]
    pub ignore_bucket: bool,
    /// Make the node the only voter
    #[arg(long)]
    pub yes: bool,
}

pub async fn run(args: &RecoverArgs, out: Output) -> Result<(), Failure> {
    let config = args.config.as_deref().map(load).transpose()?;
    let data_dir = match (&args.data_dir, &config) {
        (Some(dir), _) => dir.clone(),
        (None, Some(config)) => config.data_dir.clone(),
        (None, None) => return Err(Failure::usage("--data-dir is missing")),
    };
    let scratch = ScratchDir::new(&std::env::temp_dir())?;
    let mut own = MetadataCopy::open(&data_dir, &scratch.part(0)).await?;
    let mut compared = Vec::new();
    for dir in &args.compare {
        compared.push(MetadataCopy::open(dir, &scratch.part(compared.len() + 1)).await?);
    }
    if let Some(other) = compared.iter().find(|copy| copy.node.cluster != own.node.cluster) {
        return Err(Failure::usage(format_args!(
            "{} belongs to cluster {}, and {} to cluster {}",
            own.dir.display(),
            own.node.cluster,
            other.dir.display(),
            other.node.cluster
        )));
    }
    let others = own.node.ask_others(config.as_ref()).await.map_err(Failure::usage)?;
    let partitions = own.node.partitions();
    let mut document = document(&own, &compared, &others, &partitions);
    if !out.json {
        out.line(&page(&own, &compared, &others))?;
    }
    if own.node.is_only_voter() {
        keep_owner(&data_dir)?;
        document["done"] = json!(true);
        return out.show(&document, || {
            format!(
                "node {} is the only voter already, so nothing has to be recovered: start it",
                own.node.id
            )
        });
    }
    if let Some(alive) = others.iter().find(|other| other.has_majority) {
        return Err(Failure::new(
            Exit::Refused,
            format_args!(
                "node {} at {} reaches a majority of the voters, so the cluster works; nothing was changed",
                alive.id, alive.address
            ),
        )
        .hint(format_args!("start node {} as usual", own.node.id)));
    }
    if let Some(newer) = others.iter().find(|other| other.applied > own.node.copy.position.index) {
        return Err(Failure::new(
            Exit::Refused,
            format_args!(
                "node {} at {} runs and has newer metadata (index {} against {}); nothing was changed",
                newer.id, newer.address, newer.applied, own.node.copy.position.index
            ),
        )
        .hint(format_args!("stop node {} and recover that one instead", newer.id)));
    }
    if let Some(newer) = compared.iter().find(|copy| copy.node.copy.position > own.node.copy.position) {
        return Err(Failure::new(
            Exit::Refused,
            format_args!(
                "the copy of node {} in {} is newer ({} against {}); nothing was changed",
                newer.node.id,
                newer.dir.display(),
                newer.position(),
                own.position()
            ),
        )
        .hint(format_args!("recover node {} instead, on its own machine", newer.node.id)));
    }
    if !args.yes {
        document["done"] = json!(false);
        return out.show(&document, || {
            format!(
                "{}\nNothing was changed. To continue, run the same command with --yes.",
                given_up(&own, &others, &partitions)
            )
        });
    }
    if let Some(unclear) = others.iter().find(|other| other.is_unidentified) {
        return Err(Failure::new(
            Exit::Refused,
            format_args!(
                "node {} may still run at {}: {}; nothing was changed",
                unclear.id, unclear.address, unclear.state
            ),
        )
        .hint(match args.config {
            None => "if the nodes use TLS among themselves, name this node's configuration file with --config; otherwise \
                     stop that process",
            Some(_) => "stop that process if it is not needed; if it is the node, the cluster may work",
        }));
    }
    if !args.ignore_bucket {
        let config = config.map_or_else(|| bucket_from_variables(&own), Ok)?;
        let added = own.node.read_bucket(&config).await.map_err(|why| {
            let what = format!("cannot read the bucket of the tiered topics: {why}; nothing was changed");
            Failure::new(Exit::Refused, what).hint(
                "give the node's remote.log settings with --config or STRANDLINE_REMOTE_LOG_* variables, or \
                 give up the uploads that this copy does not know with --ignore-bucket",
            )
        })?;
        document["objects_added"] = json!(added);
        if added > 0 {
            out.remark(&format!("added {added} objects from the bucket that this copy did not know"));
        }
    }
    let backup = own.node.become_only_voter().await.map_err(failure)?;
    keep_owner(&data_dir)?;
    document["done"] = json!(true);
    document["backup"] = json!(backup);
    out.show(&document, || done(&own, &backup))
}

/// Reads a node's configuration file.
fn load(path: &Path) -> Result<NodeConfig, Failure> {
    let name = path.display().to_string();
    let text = std::fs::read_to_string(path).map_err(|error| {
        Failure::usage(format_args!("cannot read the configuration file {name}: {error}"))
    })?;
    let file = Some(ConfigFile { name: &name, text: &text });
    let sources = Sources { file, env: bucket_variables().collect(), flags: Default::default() };
    Ok(config::load(&sources).map_err(Failure::usage)?.config)
}

/// The variables with settings of the bucket, whose secret is often in no file.
fn bucket_variables() -> impl Iterator<Item = (String, String)> {
    let all = std::env::vars_os().filter_map(|(k, v)| Some((k.into_string().ok()?, v.into_string().ok()?)));
    all.filter(|(name, _)| name.starts_with("STRANDLINE_REMOTE_LOG_"))
}

/// The settings of the bucket for a node without a configuration file.
fn bucket_from_variables(own: &MetadataCopy) -> Result<NodeConfig, Failure> {
    let flags = vec![
        ("node.id".to_owned(), own.node.id.to_string()),
        ("data.dir".to_owned(), own.dir.display().to_string()),
    ];
    let sources = Sources { file: None, env: bucket_variables().collect(), flags };
    Ok(config::load(&sources).map_err(Failure::usage)?.config)
}

/// A data directory and what it has.
struct MetadataCopy {
    dir: PathBuf,
    node: StoppedNode,
    /// When the node last wrote its metadata, in milliseconds since 1970; -1 if unknown.
    written_ms: i64,
}

impl MetadataCopy {
    async fn open(dir: &Path, scratch: &Path) -> Result<MetadataCopy, Failure> {
        let written_ms = last_written(dir);
        let node = StoppedNode::open(dir, scratch).await.map_err(failure)?;
        Ok(MetadataCopy { dir: dir.to_owned(), node, written_ms })
    }

    fn position(&self) -> String {
        let position = self.node.copy.position;
        format!("{}/{}", position.term, position.index)
    }
}

fn failure(error: RecoverError) -> Failure {
    let exit = match &error {
        RecoverError::NoDirectory(_) => Exit::NotFound,
        RecoverError::Running(_) | RecoverError::NoCluster(_) | RecoverError::NotMember(_) => Exit::Refused,
        RecoverError::Unreadable { .. } | RecoverError::Write(_) => Exit::Failure,
    };
    Failure::new(exit, error)
}

/// Time of the last change to the log of the metadata.
fn last_written(dir: &Path) -> i64 {
    let files = std::fs::read_dir(dir.join("raft/log")).into_iter().flatten().flatten();
    let times =
        files.filter_map(|file| file.metadata().ok()?.modified().ok()?.duration_since(UNIX_EPOCH).ok());
    times.max().and_then(|time| i64::try_from(time.as_millis()).ok()).unwrap_or(-1)
}

/// Gives the new files to the owner of the data directory: this command may run as root, and the node does
/// not.
fn keep_owner(data_dir: &Path) -> Result<(), Failure> {
    let owner = std::fs::metadata(data_dir).map(|dir| (dir.uid(), dir.gid()));
    let given = owner.and_then(|(user, group)| give(&data_dir.join("raft"), user, group));
    given.map_err(|error| {
        let what = format!("cannot give {}/raft to the owner of {0}: {error}", data_dir.display());
        Failure::new(Exit::Failure, what).hint("change the owner with `chown -R` before you start the node")
    })
}

fn give(path: &Path, user: u32, group: u32) -> std::io::Result<()> {
    let found = path.symlink_metadata()?;
    if (found.uid(), found.gid()) != (user, group) {
        std::os::unix::fs::lchown(path, Some(user), Some(group))?;
    }
    if found.is_dir() {
        for inner in std::fs::read_dir(path)? {
            give(&inner?.path(), user, group)?;
        }
    }
    Ok(())
}

fn document(
    own: &MetadataCopy,
    compared: &[MetadataCopy],
    others: &[OtherNode],
    partitions: &Partitions,
) -> Value {
    let copy = |copy: &MetadataCopy| {
        let position = copy.node.copy.position;
        json!({
            "node": copy.node.id.0, "data_dir": copy.dir, "term": position.term, "index": position.index,
            "last_written_ms": copy.written_ms, "incomplete": copy.node.copy.is_incomplete,
        })
    };
    let node = |other: &OtherNode| {
        let OtherNode { id, address, votes, state, has_majority, .. } = other;
        json!({ "node": id, "peer": address, "voter": votes, "state": state, "majority": has_majority })
    };
    json!({
        "cluster_id": own.node.cluster, "copy": copy(own),
        "compared": compared.iter().map(copy).collect::<Vec<_>>(),
        "voters": own.node.copy.voters.keys().collect::<Vec<_>>(),
        "others": others.iter().map(node).collect::<Vec<_>>(),
        "partitions": partitions.total, "served": partitions.served, "missing": partitions.missing,
    })
}

fn page(own: &MetadataCopy, compared: &[MetadataCopy], others: &[OtherNode]) -> String {
    let image = &own.node.copy.image;
    let groups = image.groups.size() + image.consumer_groups.size();
    let summary = facts([
        ("cluster", own.node.cluster.to_string()),
        ("node", own.node.id.to_string()),
        (
            "position",
            format!("{} (term/index of the last change; the highest is the newest)", own.position()),
        ),
        ("last written", time_of_ms(own.written_ms)),
        (
            "metadata",
            format!(
                "{} topics, {} partitions, {groups} groups",
                image.topics.size(),
                image.partitions.size()
            ),
        ),
    ]);
    let voters = own.node.copy.voters.iter().map(|(id, address)| {
        let state = others.iter().find(|other| other.id == *id).map_or("this node", |other| &other.state);
        [id.to_string(), address.clone(), state.to_owned()]
    });
    let mut text = format!("{summary}\n{}\n", table(["voter", "peer", "state"], voters));
    if own.node.copy.is_incomplete {
        text += "\nThis copy is damaged after its position. A recovery keeps the readable later changes and gives up the\n\
                 others, so check topics, users and ACLs afterwards. The records of a topic that the copy lacks are moved\n\
                 to orphaned/.\n";
    }
    let rows = others.iter().filter(|other| !other.votes);
    let rows: Vec<_> =
        rows.map(|other| [other.id.to_string(), other.address.clone(), other.state.clone()]).collect();
    if !rows.is_empty() {
        text += &format!("\n{}\n", table(["other node", "peer", "state"], rows));
    }
    if !compared.is_empty() {
        let rows = std::iter::once(own).chain(compared).map(|copy| {
            let written = time_of_ms(copy.written_ms);
            [copy.node.id.to_string(), copy.position(), written, copy.dir.display().to_string()]
        });
        text += &format!("\n{}\n", table(["node", "position", "last written", "directory"], rows));
    }
    text
}

/// Says in words what the recovery gives up.
fn given_up(own: &MetadataCopy, others: &[OtherNode], partitions: &Partitions) -> String {
    let ids: Vec<String> =
        others.iter().filter(|other| other.votes).map(|other| other.id.to_string()).collect();
    let id = own.node.id;
    let since = time_of_ms(own.written_ms);
    let votes = match ids.is_empty() {
        true => String::new(),
        false => format!(
            "- The votes of node {}. Nodes that still have their data rejoin when they are started. Never start\n\
             \x20 them while this node is down: they could continue the old cluster.\n",
            ids.join(", ")
        ),
    };
    let mut text = format!(
        "With --yes, node {id} becomes the only voter, and only its copies of metadata and records count. Given up for \
         good:\n\
         - Every record that the other nodes acknowledged after this one had stopped or was cut off, in all partitions.\n\
         \x20 A node that dies does not learn whether the others continued, so this copy cannot tell.\n\
         - Every change of topics, settings, users and group offsets that this copy lacks. If the other voters went\n\
         \x20 on without this node after {since}, that is everything since then.\n\
         {votes}\
         - A rollback to releases without this command, which cannot read the recovered metadata. Install this\n\
         \x20 release on the other nodes before you start them.\n"
    );
    text += &format!(
        "Partitions: when its copy was written, this node was in sync for {} of {}. It can lead them at once, with the\n\
         records that it has. Until a second node is back, those with min.insync.replicas above 1 take and show none.\n",
        partitions.served, partitions.total
    );
    if !partitions.missing.is_empty() {
        text += "The others wait for a node that was in sync, or for your decision (`strandline topic elect-leader \
                 --unclean`):\n";
        for (topic, numbers) in partitions.missing.iter().take(TOPICS_SHOWN) {
            let numbers: Vec<String> = numbers.iter().map(ToString::to_string).collect();
            text += &format!("- {topic}: {}\n", numbers.join(", "));
        }
        if let Some(more) = partitions.missing.len().checked_sub(TOPICS_SHOWN).filter(|more| *more > 0) {
            text += &format!("- {more} more topics\n");
        }
    }
    if !own.node.copy.image.tiers.logs.is_empty() {
        text += "Tiered topics keep the records that were uploaded later, if the bucket can be read.\n";
    }
    text
}

fn done(own: &MetadataCopy, backup: &Path) -> String {
    format!(
        "node {} is the only voter of cluster {} now. The state from before is in {}.\n\
         Next:\n\
         1. Start this node.\n\
         2. Start the other nodes that still have their data, as they are, with this release or a newer one.\n\
         3. For all lost nodes together: `strandline cluster replace-node ID ID…`, then start them with empty data\n\
         \x20  directories.\n\
         4. `strandline cluster status` shows partitions without a leader.\n\
         To serve a topic with this node alone meanwhile: `strandline topic alter TOPIC --config \
         min.insync.replicas=1`.",
        own.node.id,
        own.node.cluster,
        backup.display()
    )
}

/// A directory for copies of the metadata, removed at the end. The copies have the keys of users.
struct ScratchDir(PathBuf);

impl ScratchDir {
    /// Creates a directory that only its owner may enter. Fails if it exists, because somebody else may have
    /// made it.
    fn new(parent: &Path) -> Result<ScratchDir, Failure> {
        let path = parent.join(format!("strandline-recover-{}", std::process::id()));
        let created = DirBuilder::new().mode(0o700).create(&path);
        created.map_err(|error| {
            let message = format!("cannot create {} for a copy of the metadata: {error}", path.display());
            Failure::new(Exit::Failure, message)
                .hint("remove it if it exists, or name another place with the variable TMPDIR")
        })?;
        Ok(ScratchDir(path))
    }

    fn part(&self, number: usize) -> PathBuf {
        self.0.join(number.to_string())
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.0) {
            tracing::error!(%error, "cannot remove the copy of the metadata in {}", self.0.display());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn copies_of_the_metadata_are_in_a_new_directory_that_only_the_owner_can_enter() {
        let parent = tempfile::tempdir().unwrap();
        let scratch = ScratchDir::new(parent.path()).unwrap();
        assert_eq!(std::fs::metadata(&scratch.0).unwrap().permissions().mode() & 0o777, 0o700);
        let refused = ScratchDir::new(parent.path()).err().unwrap();
        assert!(refused.message.contains("File exists"), "{refused:?}");
        let path = scratch.0.clone();
        assert!(path.exists(), "the second attempt leaves it alone");
        drop(scratch);
        assert!(!path.exists());
    }
}
