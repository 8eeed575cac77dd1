//! A log without threads. Its owner decides when it writes and when it syncs, so that a simulation can repeat a run
//! from its seed. A caller that would wait for the log takes its turns instead.

use posthouse_model::ids::Lsn;

use super::Wal;

impl Wal {
    /// Syncs what is written, or else writes what is staged. Does nothing if the log has
    /// [threads](super::WalOptions::has_threads).
    pub fn turn(&self) {
        if let Some(writer) = &self.writer
            && let Err(error) = self.inner.keep_files_now().and_then(|()| writer.lock().turn())
        {
            self.inner.stop(error);
        }
    }

    /// Takes turns until everything below `lsn` is durable, or the log stops.
    pub(super) fn turn_until(&self, lsn: Lsn) {
        while self.writer.is_some() && self.durable() < lsn && self.inner.check_running().is_ok() {
            self.turn();
        }
    }
}
