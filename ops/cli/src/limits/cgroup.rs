//! The limits of this process, from its control groups of version 1 or 2 (cgroups(7)) and from the machine.
//!
//! A limit of any enclosing group applies as well, so the lowest one counts. Files that are missing or cannot be
//! understood mean no limit.

use std::fs;
use std::path::{Component, Path, PathBuf};

/// A limit, and the file that states it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Limit {
    pub amount: u64,
    pub source: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Limits {
    /// In bytes.
    pub memory: Option<Limit>,
    /// CPU quota in thousandths of a core.
    pub millicores: Option<Limit>,
}

impl Limits {
    /// Reads `proc` and the control groups below `root`, which is `/` except in tests.
    pub fn read(root: &Path) -> Limits {
        let files = Files(root);
        let mut memory =
            vec![files.limit("/proc/meminfo".into(), |text| field(text, "MemTotal:")?.checked_mul(1024))];
        let mut cpu = Vec::new();
        for group in files.groups(None) {
            memory.extend(["memory.max", "memory.high"].map(|name| files.limit(group.join(name), number)));
            cpu.push(files.limit(group.join("cpu.max"), |text| {
                let (quota, period) = text.split_once(' ')?;
                millicores(quota, period)
            }));
        }
        for group in files.groups(Some("memory")) {
            memory.push(files.limit(group.join("memory.limit_in_bytes"), number));
            // Includes the groups that a container cannot see.
            let inherited = |text: &str| field(text, "hierarchical_memory_limit");
            memory.push(files.limit(group.join("memory.stat"), inherited));
        }
        for group in files.groups(Some("cpu")) {
            let period = files.read(&group.join("cpu.cfs_period_us"));
            cpu.push(files.limit(group.join("cpu.cfs_quota_us"), |quota| millicores(quota, &period)));
        }
        Limits { memory: memory.into_iter().flatten().min(), millicores: cpu.into_iter().flatten().min() }
    }
}

/// The files below a root directory.
struct Files<'a>(&'a Path);

impl Files<'_> {
    fn read(&self, path: &Path) -> String {
        let content = fs::read(self.0.join(path.strip_prefix("/").unwrap_or(path))).unwrap_or_default();
        String::from_utf8_lossy(&content).into_owned()
    }

    fn limit(&self, path: PathBuf, parse: impl Fn(&str) -> Option<u64>) -> Option<Limit> {
        // Version 1 writes "no limit" as a number near 2^63.
        let amount = parse(&self.read(&path)).filter(|amount| (1..1 << 62).contains(amount))?;
        Some(Limit { amount, source: path.display().to_string() })
    }

    /// Returns the directories of this process's group and of those around it, for a controller of version 1, or for
    /// version 2.
    fn groups(&self, controller: Option<&str>) -> Vec<PathBuf> {
        let has = |list: &str| list.split(',').any(|name| name == controller.unwrap_or(""));
        let membership = self.read(Path::new("/proc/self/cgroup"));
        let own = membership.lines().find_map(|line| {
            let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
            has(controllers).then_some(Path::new(group))
        });
        let Some(own) = own else { return Vec::new() };
        let mut groups = Vec::new();
        for mount in self.read(Path::new("/proc/self/mountinfo")).lines().filter_map(Mount::parse) {
            let wanted = match controller {
                Some(_) => mount.file_system == "cgroup" && has(mount.options),
                None => mount.file_system == "cgroup2",
            };
            // A container's mount begins at its own group. A group outside of it has `..` in its path.
            if let Ok(inside) = own.strip_prefix(&mount.root)
                && wanted
                && !inside.components().any(|part| part == Component::ParentDir)
            {
                groups.extend(inside.ancestors().map(|group| mount.point.join(group)));
            }
        }
        groups
    }
}

/// A line of `mountinfo` (proc_pid_mountinfo(5)).
struct Mount<'a> {
    /// The directory of the file system that is visible at `point`.
    root: PathBuf,
    point: PathBuf,
    file_system: &'a str,
    options: &'a str,
}

impl<'a> Mount<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (mount, file_system) = line.split_once(" - ")?;
        let unescape = |path: &str| PathBuf::from(path.replace("\\040", " ").replace("\\134", "\\"));
        let mut paths = mount.split(' ').skip(3).map(unescape);
        let mut words = file_system.split(' ');
        Some(Mount {
            root: paths.next()?,
            point: paths.next()?,
            file_system: words.next()?,
            options: words.nth(1)?,
        })
    }
}

fn number(text: &str) -> Option<u64> {
    text.trim().parse().ok()
}

/// Returns the number after `name` at the start of a line.
fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| number(line.strip_prefix(name)?.split_whitespace().next()?))
}

/// A quota of `max` or -1 is none.
fn millicores(quota: &str, period: &str) -> Option<u64> {
    number(quota)?.checked_mul(1000)?.checked_div(number(period)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: (&str, &str) = (
        "proc/self/mountinfo",
        "9 1 0:26 / /sys/fs/cgroup ro,nosuid shared:4 - cgroup2 cgroup2 rw,nsdelegate\n",
    );
    const MACHINE: (&str, &str) = ("proc/meminfo", "MemTotal:        8388608 kB\nMemFree: 1 kB\n");

    /// Returns memory in MiB with its source, and the CPU quota.
    fn read(files: &[(&str, &str)]) -> (Option<String>, Option<u64>) {
        let root = tempfile::tempdir().unwrap();
        for (name, text) in files {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let Limits { memory, millicores } = Limits::read(root.path());
        (
            memory.map(|limit| format!("{} {}", limit.amount >> 20, limit.source)),
            millicores.map(|limit| limit.amount),
        )
    }

    #[test]
    fn a_container_with_its_own_cgroup_namespace_finds_its_limits_at_the_top() {
        let found = read(&[
            V2,
            MACHINE,
            ("proc/self/cgroup", "0::/\n"),
            ("sys/fs/cgroup/memory.max", "268435456\n"),
            ("sys/fs/cgroup/memory.high", "max\n"),
            ("sys/fs/cgroup/cpu.max", "150000 100000\n"),
        ]);
        assert_eq!(found, (Some("256 /sys/fs/cgroup/memory.max".into()), Some(1500)));
    }

    #[test]
    fn the_lowest_limit_of_nested_groups_counts() {
        let found = read(&[
            V2,
            MACHINE,
            ("proc/self/cgroup", "0::/a.slice/b:c.service\n"),
            ("sys/fs/cgroup/a.slice/b:c.service/memory.max", "1073741824\n"),
            ("sys/fs/cgroup/a.slice/b:c.service/cpu.max", "25000 50000\n"),
            ("sys/fs/cgroup/a.slice/memory.high", "536870912\n"),
            ("sys/fs/cgroup/a.slice/cpu.max", "max 100000\n"),
            ("sys/fs/cgroup/other.slice/memory.max", "1048576\n"),
        ]);
        assert_eq!(found, (Some("512 /sys/fs/cgroup/a.slice/memory.high".into()), Some(500)));
    }

    #[test]
    fn version_1_mounts_a_containers_group_and_reports_inherited_limits() {
        let mounts = "1 0 0:1 /my\\040pod/x /sys/fs/cgroup/memory ro - cgroup cgroup rw,memory\n\
            2 0 0:2 /my\\040pod/x /sys/fs/cgroup/cpuset ro - cgroup cgroup rw,cpuset\n\
            3 0 0:3 /my\\040pod/x /sys/fs/cgroup/cpu,cpuacct ro - cgroup cgroup rw,cpu,cpuacct\n";
        let found = read(&[
            ("proc/self/mountinfo", mounts),
            ("proc/self/cgroup", "5:cpuset:/z\n4:memory:/my pod/x\n2:cpu,cpuacct:/my pod/x\n0::/\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("sys/fs/cgroup/memory/memory.stat", "cache 0\nhierarchical_memory_limit 268435456\n"),
            ("sys/fs/cgroup/cpu,cpuacct/cpu.cfs_quota_us", "400000\n"),
            ("sys/fs/cgroup/cpu,cpuacct/cpu.cfs_period_us", "100000\n"),
        ]);
        assert_eq!(found, (Some("256 /sys/fs/cgroup/memory/memory.stat".into()), Some(4000)));
    }

    #[test]
    fn without_usable_limits_the_machine_counts() {
        assert_eq!(read(&[]), (None, None));
        for (group, memory, cpu) in
            [("0::/", "max", "max 100000"), ("0::/", "", "1 0"), ("0::/../other", "1048576", "1000 1000")]
        {
            let files = [("sys/fs/cgroup/memory.max", memory), ("sys/fs/cgroup/cpu.max", cpu)];
            let found = read(&[V2, MACHINE, ("proc/self/cgroup", group), files[0], files[1]]);
            assert_eq!(found, (Some("8192 /proc/meminfo".into()), None), "{group} {memory}");
        }
    }
}
