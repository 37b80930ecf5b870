//! Extracts the Swagger UI assets from the archive that `utoipa-swagger-ui-vendored` ships.
//!
//! A ZIP entry and a gzip file both hold a raw DEFLATE stream, so each asset is only reframed. It
//! stays compressed in the binary, and the build needs no compression library.

use std::error::Error;
use std::path::PathBuf;
use std::{env, fs};

use rawzip::{CompressionMethod, ZipArchive};
use utoipa_swagger_ui_vendored::SWAGGER_UI_VENDORED;

/// RFC 1952 section 2.3: DEFLATE, no flags, no timestamp, unknown operating system.
const GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=build.rs");
    let out_dir = PathBuf::from(env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    for name in ["swagger-ui-bundle.js", "swagger-ui.css"] {
        fs::write(out_dir.join(format!("{name}.gz")), gzipped_asset(name)?)?;
    }
    Ok(())
}

fn gzipped_asset(name: &str) -> Result<Vec<u8>, Box<dyn Error>> {
    let archive = ZipArchive::from_slice(SWAGGER_UI_VENDORED)?;
    let suffix = format!("/dist/{name}");
    let mut entries = archive.entries();
    while let Some(entry) = entries.next_entry()? {
        if entry.file_path().as_bytes().ends_with(suffix.as_bytes())
            && entry.compression_method() == CompressionMethod::DEFLATE
        {
            let deflated = archive.get_entry(entry.wayfinder())?.data();
            let size = u32::try_from(entry.uncompressed_size_hint())?;
            let trailer = [entry.crc32().to_le_bytes(), size.to_le_bytes()].concat();
            return Ok([&GZIP_HEADER, deflated, &trailer].concat());
        }
    }
    Err(format!("the Swagger UI archive has no DEFLATE-compressed dist/{name}").into())
}
