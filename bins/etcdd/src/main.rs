//! The `etcdd` binary. Its code is a library, so that the `etcdd-all` package can build it too.

fn main() -> std::process::ExitCode {
    etcdd::run()
}
