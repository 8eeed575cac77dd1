//! Stands in for `store/` in a build without backups.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use crate::target::{S3Settings, Target};
use crate::{Error, OnRange, Purpose, Result, Watcher};

pub(crate) enum Store {}

pub(crate) struct Writing;

pub(crate) struct Listed {
    pub(crate) name: String,
    pub(crate) bytes: u64,
    pub(crate) modified_ms: i64,
}

impl Store {
    pub(crate) fn open(_: &Target, _: &S3Settings, _: Purpose, _: bool) -> Result<Self> {
        Err(Error("this build has no backups".to_owned()))
    }

    pub(crate) fn cancel_by(&self, _: Arc<AtomicBool>) {
        match *self {}
    }

    pub(crate) fn report_delays(&self, _: Watcher) {
        match *self {}
    }

    pub(crate) fn pause(&self, _: Duration) -> Result<()> {
        match *self {}
    }

    pub(crate) fn begin_put(&self, _: &str, _: Vec<u8>) -> Writing {
        match *self {}
    }

    pub(crate) fn finish(&self, _: Writing) -> Result<()> {
        match *self {}
    }

    pub(crate) fn put_while(&self, _: &str, _: Vec<u8>, _: &dyn Fn() -> bool) -> Result<bool> {
        match *self {}
    }

    pub(crate) fn get(&self, _: &str) -> Result<Vec<u8>> {
        match *self {}
    }

    pub(crate) fn has(&self, _: &str) -> Result<bool> {
        match *self {}
    }

    pub(crate) fn get_range(&self, _: &str, _: Range<u64>) -> Result<Option<Vec<u8>>> {
        match *self {}
    }

    pub(crate) fn begin_get_range(&self, _: String, _: Range<u64>, _: OnRange) {
        match *self {}
    }

    pub(crate) fn each(&self, _: &str, _: &mut dyn FnMut(Listed)) -> Result<()> {
        match *self {}
    }

    pub(crate) fn list(&self, _: &str) -> Result<Vec<Listed>> {
        match *self {}
    }

    pub(crate) fn delete_while(&self, _: &str, _: &dyn Fn() -> bool) -> Result<bool> {
        match *self {}
    }

    pub(crate) fn delete_unfinished(&self, _: &str, _: &dyn Fn(&str) -> bool, _: Duration) {
        match *self {}
    }
}
