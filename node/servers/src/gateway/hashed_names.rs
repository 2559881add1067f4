//! Recognizes files whose names change with their content, so that browsers can keep them.
//!
//! A wrong guess would hide an update for a year, so names that people may have chosen do not count, and neither do the IDs
//! of records.

/// Directories in which Next.js, SvelteKit and Astro put only such files.
const DIRECTORIES: [&str; 3] = ["/_next/static/", "/_app/immutable/", "/_astro/"];

/// Extensions of the files that bundlers write.
const EXTENSIONS: [&str; 18] = [
    "avif", "css", "eot", "gif", "ico", "jpeg", "jpg", "js", "map", "mjs", "mp4", "otf", "png",
    "svg", "ttf", "wasm", "webp", "woff2",
];

/// Length of the hashes of Vite and Rollup.
const HASH_LEN: usize = 8;

pub(super) fn has_hash(path: &str) -> bool {
    let (directory, name) = path.rsplit_once('/').unwrap_or_default();
    let (stem, extension) = name.rsplit_once('.').unwrap_or_default();
    if !EXTENSIONS.contains(&extension) && extension != "woff" {
        return false;
    }
    let is_bundled = directory.ends_with("/assets")
        || directory.ends_with("/chunks")
        || directory.ends_with("/_nuxt");
    let is_code = ["css", "js", "map", "mjs", "wasm"].contains(&extension);
    // IDs are hexadecimal, too. They have other lengths, or several groups.
    let has_digest = |separator, lengths: &[usize]| {
        let mut words = stem
            .split('.')
            .flat_map(|part| part.rsplit(separator).next());
        words.any(|word| {
            !stem.starts_with(word) && lengths.contains(&word.len()) && is_hexadecimal(word)
        })
    };
    let is_after_dot = has_digest('.', &[8, 10, 16, 20, 32, 64, 96, 128]);
    DIRECTORIES.iter().any(|known| path.contains(known))
        || is_after_dot && (is_code || is_bundled || directory.ends_with("/static/media"))
        || is_code && has_digest('-', if is_bundled { &[8, 20, 64] } else { &[20] })
        || is_bundled && ends_with_base64(stem, is_code)
}

/// Dates and numbers with a letter at one end, such as `20240101a`, do not count.
fn is_hexadecimal(word: &str) -> bool {
    let changes = word
        .as_bytes()
        .windows(2)
        .filter(|pair| pair[0].is_ascii_digit() != pair[1].is_ascii_digit());
    word.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
        && changes.count() >= 2
        && !(word.contains("feb20") || word.contains("dec20"))
}

/// People name images and fonts more freely than scripts, so these need more disorder.
fn ends_with_base64(stem: &str, is_code: bool) -> bool {
    let Some(([.., b'-' | b'.'], hash)) = stem.as_bytes().split_last_chunk::<HASH_LEN>() else {
        return false;
    };
    let class = |b: &u8| {
        (
            b.is_ascii_uppercase(),
            b.is_ascii_lowercase(),
            b.is_ascii_digit(),
        )
    };
    let changes = hash
        .windows(2)
        .filter(|pair| class(&pair[0]) != class(&pair[1]))
        .count();
    let starts_word =
        |part: &[u8]| part[0].is_ascii_alphabetic() && part[1..].iter().all(u8::is_ascii_lowercase);
    let short_words = hash
        .windows(3)
        .filter(|part| part[0].is_ascii_uppercase() && starts_word(part));
    let is_year = |part: &[u8]| part.iter().all(u8::is_ascii_digit);
    let mut parts = hash.windows(4);
    let is_word = parts.any(|part| starts_word(part) || is_year(part)) || short_words.count() >= 2;
    let capitals = hash.iter().filter(|b| b.is_ascii_uppercase()).count();
    let is_entry = is_code && stem.len() == "index-".len() + HASH_LEN && stem.starts_with("index-");
    let hyphens = hash.iter().filter(|b| **b == b'-').count();
    let is_random = hyphens < 2
        && changes >= if is_code { 3 } else { 4 }
        && (!is_word || capitals >= 3 && !is_code);
    hash.iter()
        .all(|b| b.is_ascii_alphanumeric() || b"-_".contains(b))
        && capitals >= 1
        && (is_random || is_entry && !hash[1..].iter().all(u8::is_ascii_lowercase))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_of_bundlers_count() {
        let hashed = "/assets/index-BqK3x_9a.js /assets/index-Dwertzu1.css /assets/logo-CHdo91hT.svg /main.3f2a9c1b.chunk.js \
            /assets/stylesheets/main.342714a4.min.css /_next/static/chunks/main.js /css/a.min.0b1c2d3e4f5a6b7c.css \
            /static/media/logo.6ce24c58023cc2f8fd88fe9d219db6c6.svg /app-3f2a9c1b0d4e5f6a7b8c.js";
        let chosen = "/index.html /_astro/a.html /assets/app-settings.js /assets/app-Settings.js /assets/Roboto-SemiBold.woff2 \
            /photo-20240101.jpg /scan-20240101a.png /assets/jquery-3.7.1.min.js /assets/team-Photo123.png /data.3f2a9c1b.json \
            /assets/bg-1920x720.png /sw.js /deadbeef.js /assets/app-NavBarV2.png.html /assets/index-Settings.js /é.js \
            /banner-01feb2024.png /assets/hero-en-US@2x.png /assets/app-ui-en-US.js /assets/logo-RGB-v2-1.png \
            /products/3f2b8c1e-9a4d-4e7b-b1c6-5d8e2f7a9c30.jpg /assets/3f2b8c1e-9a4d-4e7b-b1c6-5d8e2f7a9c30.css \
            /assets/user-64b7f3a2c9e1d45f8a0b3c7e.png /widgets/shop-64b7f3a2c9e1d45f8a0b3c7e.js /img/item.3f2a9c1b.png \
            /themes/user_3f2a9c1b.css /assets/app-NavBarV2.js /assets/worker-ES2020v2.js";
        for (paths, expected) in [(hashed, true), (chosen, false)] {
            for path in paths.split_whitespace() {
                assert_eq!(has_hash(path), expected, "{path}");
            }
        }
    }
}
