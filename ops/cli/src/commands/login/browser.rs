//! Opens the provider's page. The URL comes from the cluster, so no shell ever reads it.

use crate::exit::{Exit, Failure};
use std::env;
use std::path::Path;
use std::process::{Command, Stdio};

/// Refuses all but web pages. Another scheme could start any program, and other characters could control the terminal.
pub fn check_url(url: &str) -> Result<(), Failure> {
    let is_web_page = url.starts_with("https://") || url.starts_with("http://");
    if is_web_page && url.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Ok(());
    }
    Err(Failure::new(Exit::Failure, "the identity provider's login page is not an http or https URL").hint(
        "check oidc.issuer on the nodes, and `authorization_endpoint` in the provider's discovery document",
    ))
}

/// Starts a browser with a [checked](check_url) URL, and does not wait for it.
pub fn open(url: &str) -> Result<(), String> {
    let browser = choose().ok_or("BROWSER is not set, and there is no desktop")?;
    let words = command_line(&browser, url);
    let mut command = Command::new(words[0]);
    // A browser outlives this command, and must not keep its pipes open.
    command.args(&words[1..]).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.spawn().map(drop).map_err(|error| format!("cannot start {}: {error}", words[0]))
}

fn choose() -> Option<String> {
    let variable = |name: &str| env::var(name).ok().filter(|value| !value.trim().is_empty());
    if let Some(browser) = variable("BROWSER") {
        return Some(browser);
    }
    if cfg!(target_os = "macos") {
        return Some("open".to_owned());
    }
    variable("DISPLAY").or(variable("WAYLAND_DISPLAY")).map(|_| "xdg-open".to_owned())
}

/// Returns the program and its arguments. By convention, `BROWSER` is a list with colons, whose commands may have
/// arguments and `%s` for the URL. The first command is used.
fn command_line<'a>(browser: &'a str, url: &'a str) -> Vec<&'a str> {
    if Path::new(browser).is_file() {
        return vec![browser, url];
    }
    let first = browser.split(':').next().unwrap_or_default();
    let mut words = first.split_whitespace();
    let mut line = vec![words.next().unwrap_or(browser)];
    line.extend(words.filter(|word| word.trim_matches(['"', '\'']) != "%s"));
    line.push(url);
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_web_pages_are_opened() {
        for url in ["https://id.example/auth?a=1&b=$(c)", "http://127.0.0.1:1/"] {
            assert_eq!(check_url(url), Ok(()), "{url}");
        }
        for url in [
            "file:///a",
            "javascript:1",
            "--new-window",
            "",
            " https://a",
            "https://a b",
            "https://a\u{1b}[2J",
        ] {
            assert!(check_url(url).is_err(), "{url}");
        }
    }

    #[test]
    fn the_url_is_one_argument_and_never_the_program() {
        let url = "https://a/?b=1&c=2;d";
        assert_eq!(command_line("firefox", url), ["firefox", url]);
        assert_eq!(command_line("firefox --new-tab '%s':lynx", url), ["firefox", "--new-tab", url]);
        assert_eq!(command_line("%s", url), ["%s", url]);
        assert_eq!(command_line(":", url), [":", url]);
    }
}
