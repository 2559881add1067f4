//! Replacements for the macros of `std`, which panic in the middle of a command if nothing reads standard error.
//!
//! A program takes them with `#[macro_use] extern crate ipfs_cluster_runtime;`.

#[doc(hidden)]
#[macro_export]
macro_rules! eprint {
    ($($text:tt)*) => {{
        let _ = ::std::io::Write::write_fmt(&mut ::std::io::stderr(), format_args!($($text)*));
    }};
}

#[doc(hidden)]
#[macro_export]
macro_rules! eprintln {
    ($($text:tt)*) => { $crate::eprint!("{}\n", format_args!($($text)*)) };
}
