//! The `posthouse` binary. All but its allocator is in the library, where fuzz targets can reach the parsers.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    posthouse::run()
}
