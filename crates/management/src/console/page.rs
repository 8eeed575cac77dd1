//! The entry page, with everything that its first paint needs in one response: inlined styles and the user's colour
//! scheme. It also preloads its modules, which a browser would otherwise discover one after another.

use std::collections::BTreeSet;
use std::fmt::Write;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use sha2::{Digest, Sha256};

/// The module that starts the console, the page that is shown first, and the chart library.
const MODULES: [&str; 3] = ["js/main.js", "js/pages/overview.js", "vendor/uplot.js"];

/// The start of a style sheet link, which extends to the end of its line.
const STYLE: &str = "<link rel=\"stylesheet\" href=\"";

/// Preload links are inserted before this tag.
const SCRIPT: &str = "<script type=\"module\"";

/// The page, and the source of its styles for a Content-Security-Policy.
pub(super) struct Page {
    pub(super) html: String,
    pub(super) style_source: String,
}

/// Builds the page from its template. `read` returns the text of a file by its name.
pub(super) fn page(template: &str, colours: &str, read: impl Fn(&str) -> String) -> Page {
    let (mut html, mut style, mut has_style) = (String::new(), String::new(), false);
    let names = template.lines().filter_map(|line| line.strip_prefix(STYLE)?.split('"').next());
    names.for_each(|name| style += &read(name));
    for line in template.lines() {
        if line.starts_with(STYLE) {
            if !has_style {
                html += &format!("<style>{style}</style>\n");
                has_style = true;
            }
            continue;
        }
        if line.starts_with(SCRIPT) {
            for name in modules(&read) {
                // Writing to a string cannot fail.
                let _ = writeln!(html, "<link rel=\"modulepreload\" href=\"{name}\">");
            }
        }
        html += line;
        html.push('\n');
    }
    let html = html.replacen("<html ", &format!("<html data-colours=\"{colours}\" "), 1);
    Page { html, style_source: format!("'sha256-{}'", STANDARD.encode(Sha256::digest(&style))) }
}

/// Returns the modules needed at start: [`MODULES`] and their imports.
fn modules(read: &impl Fn(&str) -> String) -> Vec<String> {
    let mut found: Vec<String> = MODULES.map(str::to_owned).into();
    let mut known: BTreeSet<String> = found.iter().cloned().collect();
    let mut next = 0;
    while let Some(name) = found.get(next).cloned() {
        let text = read(&name);
        for import in imports(&text).map(|path| resolve(&name, path)) {
            if known.insert(import.clone()) {
                found.push(import);
            }
        }
        next += 1;
    }
    found
}

/// Returns the paths of a module's static imports. Dynamic imports have no `from`.
fn imports(text: &str) -> impl Iterator<Item = &str> {
    text.split("from").skip(1).filter_map(|rest| {
        let rest = rest.trim_start_matches(' ');
        let quote = rest.chars().next().filter(|quote| matches!(quote, '\'' | '"'))?;
        rest[1..].split(quote).next().filter(|path| path.starts_with('.'))
    })
}

/// Resolves a path relative to another file.
fn resolve(from: &str, path: &str) -> String {
    let mut parts: Vec<&str> = from.split('/').collect();
    parts.pop();
    for part in path.split('/') {
        match part {
            "." => {}
            ".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    parts.join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(name: &str) -> String {
        let text = match name {
            "a.css" => "a{}",
            "b.css" => "b{}",
            "js/main.js" => {
                "import { x } from './x.js';\n/** @type {import('./type.js')} */\nimport('./later.js');"
            }
            "js/pages/overview.js" => {
                "import x from '../x.js';import{y}from\"../../vendor/y.js\";// from 'words'"
            }
            _ => "",
        };
        text.to_owned()
    }

    #[test]
    fn page_has_its_styles_and_names_its_modules() {
        let template = "<html lang=\"en\">\n<link rel=\"stylesheet\" href=\"a.css\">\n\
                        <link rel=\"stylesheet\" href=\"b.css\">\n<script type=\"module\" src=\"js/main.js\"></script>";
        let page = page(template, "dark", read);
        let links = ["js/main.js", "js/pages/overview.js", "vendor/uplot.js", "js/x.js", "vendor/y.js"]
            .map(|name| format!("<link rel=\"modulepreload\" href=\"{name}\">\n"));
        let expected = format!(
            "<html data-colours=\"dark\" lang=\"en\">\n<style>a{{}}b{{}}</style>\n{}\
             <script type=\"module\" src=\"js/main.js\"></script>\n",
            links.concat()
        );
        assert_eq!(page.html, expected);
        assert_eq!(page.style_source, "'sha256-cR0WXeDFPUxoynVcPpDZ1iYEOmjKwa49ZNxsL/qKIpk='");
    }
}
