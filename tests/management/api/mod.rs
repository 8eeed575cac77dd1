//! The contract of the API: its answers, changes and refusals, and the document that describes them.

mod answers;
mod changes;
mod document;
mod refusals;
mod schemas;
mod site;
