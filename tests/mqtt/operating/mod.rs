//! MQTT as operators run it: settings, limits, tracing and scale.

mod limits;
mod scale;
mod settings;
mod tracing;
