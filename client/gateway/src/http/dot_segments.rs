//! A spelling in paths for the names `.` and `..`, which groups and users may have. Pure.
//!
//! Browsers remove such segments from a URL, even if they are percent-encoded. They can send `%7F.` and `%7F..`. That
//! hides no other name, because the routes refuse names with control characters.

use axum::http::Uri;

const ESCAPED_DOT: &str = "/%7F.";

/// Returns the URI with the names that its escaped segments stand for, or `None` if it has no such segment.
pub(crate) fn unescaped(uri: &Uri) -> Option<Uri> {
    if !uri.path().starts_with("/v1/") || !uri.path().contains(ESCAPED_DOT) {
        return None;
    }
    let segments = uri.path().split('/').map(|segment| match segment {
        "%7F." => "%2E",
        "%7F.." => "%2E%2E",
        other => other,
    });
    let mut path = segments.collect::<Vec<_>>().join("/");
    if let Some(query) = uri.query() {
        path = format!("{path}?{query}");
    }
    let mut parts = uri.clone().into_parts();
    parts.path_and_query = Some(path.parse().ok()?);
    Uri::from_parts(parts).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_segments_of_the_own_api_are_replaced() {
        for (sent, read) in [
            ("/v1/groups/%7F.", "/v1/groups/%2E"),
            ("/v1/groups/%7F../reset?dryRun=true", "/v1/groups/%2E%2E/reset?dryRun=true"),
            ("/v1/groups/%7F.a", "/v1/groups/%7F.a"),
            ("/subjects/%7F./versions", "/subjects/%7F./versions"),
        ] {
            let sent = Uri::from_static(sent);
            assert_eq!(unescaped(&sent).unwrap_or(sent), read);
        }
    }
}
