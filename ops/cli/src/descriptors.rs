//! The process's limit on open files and connections.

use crate::exit::{Exit, Failure};
use strandline_node::config::NodeConfig;
use strandline_node::descriptors::{LIMIT_MIN, connections};

/// Raises the soft limit on file descriptors to the hard limit, and returns the limit that holds then.
///
/// # Errors
/// The system's error, if the limit cannot be read.
pub fn raise_limit() -> std::io::Result<u64> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the call only writes the struct that it is given.
    if unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) } != 0 {
        return Err(std::io::Error::last_os_error());
    }
    let raised = libc::rlimit { rlim_cur: limit.rlim_max, ..limit };
    // SAFETY: the call only reads the struct that it is given.
    match unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const raised) } {
        0 => Ok(raised.rlim_cur),
        _ => Ok(limit.rlim_cur),
    }
}

/// Fits a node's configuration into this limit, or refuses to start it: a node that runs out of descriptors later
/// would have to end in the middle of its work.
pub fn fit(config: &mut NodeConfig, limit: u64) -> Result<(), Failure> {
    if limit < LIMIT_MIN {
        let message = format!(
            "this process may open {limit} files and connections, but a node needs at least {LIMIT_MIN}"
        );
        return Err(Failure::new(Exit::Failure, message).hint(
            "raise the hard limit: `ulimit -Hn 524288` as root before the start, LimitNOFILE=524288 in a systemd unit, or \
             `--ulimit nofile=524288` in Docker",
        ));
    }
    let connections = connections(limit);
    if connections < config.max_connections {
        // The default is meant for machines with a usual limit, and is no wish of the operator.
        let wished = config.max_connections != NodeConfig::default().max_connections;
        let text = "fewer client connections than max.connections are possible with the limit on open files";
        match wished {
            true => tracing::warn!(limit, connections, wished = config.max_connections, "{text}"),
            false => tracing::info!(limit, connections, "{text}"),
        }
        config.max_connections = connections;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_that_is_too_low_is_refused_and_a_low_one_bounds_the_connections() {
        let mut config = NodeConfig::default();
        let refused = fit(&mut config, LIMIT_MIN - 1).unwrap_err();
        assert!(refused.message.contains(&LIMIT_MIN.to_string()) && refused.hint.is_some());
        fit(&mut config, 1 << 20).unwrap();
        assert_eq!(config.max_connections, NodeConfig::default().max_connections);
        fit(&mut config, 256).unwrap();
        assert!((16..200).contains(&config.max_connections));
    }
}
