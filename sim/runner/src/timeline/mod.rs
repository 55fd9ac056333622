//! Draws a run as a timeline: one self-contained HTML page with the data of [`collect`] as JSON and a script
//! that draws it.

mod collect;

pub use collect::Timeline;

use super::outcome::Outcome;
use serde::Serialize;

const PAGE: &str = include_str!("page.html");
const STYLE: &str = include_str!("page.css");
const SCRIPTS: [&str; 3] = [include_str!("view.js"), include_str!("lanes.js"), include_str!("hover.js")];

#[derive(Serialize)]
struct Data<'a> {
    outcome: &'a Outcome,
    replay: String,
    #[serde(flatten)]
    lanes: collect::Lanes,
}

impl Timeline {
    /// The complete HTML page.
    pub fn page(self, outcome: &Outcome) -> String {
        let data = Data { outcome, replay: outcome.command(), lanes: self.lanes() };
        let json = serde_json::to_string(&data).expect("names and numbers are JSON");
        page(&outcome.spec.seed.to_string(), &json)
    }
}

fn page(title: &str, json: &str) -> String {
    // `</script>` in the data would end the script element. JSON contains `<` only inside strings, where it
    // can be escaped.
    let json = json.replace('<', "\\u003c");
    let mut page = String::new();
    let mut rest = PAGE;
    while let Some((before, after)) = rest.split_once("{{") {
        page.push_str(before);
        let (name, after) = after.split_once("}}").expect("the page's own placeholders are closed");
        match name {
            "title" => page.push_str(title),
            "style" => page.push_str(STYLE),
            "data" => page.push_str(&json),
            "scripts" => SCRIPTS.iter().for_each(|script| page.push_str(script)),
            other => unreachable!("the page has no placeholder {other}"),
        }
        rest = after;
    }
    page + rest
}

#[cfg(test)]
mod tests {
    use super::super::outcome::samples;
    use super::*;
    use strandline_sim::faults::FaultKind;
    use strandline_sim::watch::Watcher;

    #[test]
    fn the_page_is_one_file_without_external_resources() {
        let page = Timeline::default().page(&samples::outcome(7, samples::safety()));
        for fetching in ["src=", "href=", "@import", "fetch(", "import(", "XMLHttpRequest"] {
            assert!(!page.contains(fetching), "{fetching}");
        }
        assert!(!page.replace("url(#hatch)", "").contains("url("));
        assert!(!page.contains("{{"));
        assert!(page.contains("I1-durability") && page.contains("--seed 7"));
    }

    #[test]
    fn text_of_clients_cannot_end_the_script() {
        let mut timeline = Timeline::default();
        timeline.fault(1, 5, FaultKind::Crash, "</script><b>node-1");
        let page = timeline.page(&samples::outcome(7, None));
        assert!(!page.contains("</script><b>"));
        assert!(page.contains("\\u003c/script>\\u003cb>node-1"));
    }
}
