//! Texts that operators and clients write: patterns, selectors, topics, text files, misspelt names.

pub mod destinations;
pub mod files;
pub mod json;
pub mod long_keys;
pub mod nearest;
pub mod pattern;
pub mod percent;
pub mod selector;
pub mod temporary_topics;
pub mod topic_keys;
