//! Tests of the translation, the reduced alphabet and the cache.

use super::*;
use std::process::Command;

fn results(pattern: &Pattern, texts: &[String]) -> String {
    let digit = |text: &String| match pattern.search(text.as_bytes()).unwrap() {
        true => '1',
        false => '0',
    };
    texts.iter().map(digit).collect()
}

fn from_hex(hex: &str) -> String {
    let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
    String::from_utf8((0..hex.len()).step_by(2).map(byte).collect()).unwrap()
}

#[test]
fn generated_patterns_keep_their_meaning_or_have_that_of_python() {
    let mut python = Command::new("python3");
    python.args(["-X", "utf8", "-c", include_str!("cases.py")]);
    let output = python.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let output = String::from_utf8(output.stdout).unwrap();
    let (texts, cases) = output.split_once('\n').unwrap();
    let texts: Vec<String> = texts.split(' ').map(from_hex).collect();
    let documented = r"(?s)\\[<>]|\[.*(\[|&&|--|~~)|\[\^?\]-|\(\?x.*[\[{*?+].*[\s#]";
    let documented = regex::Regex::new(documented).unwrap();
    let (mut kept, mut added) = (0, 0);
    for (source, in_python) in cases.lines().map(|line| line.split_once(' ').unwrap()) {
        let source = from_hex(source);
        let pattern = Pattern::compile(&source, Version::V8).expect(&source);
        let found = results(&pattern, &texts);
        if let Ok(before) = Pattern::compile(&source, Version::V7) {
            assert_eq!(found, results(&before, &texts), "{source:?}");
            assert!(pattern.size <= before.size, "{source:?}");
            assert!(
                found == in_python || documented.is_match(&source),
                "{source:?}"
            );
            kept += 1;
        } else {
            assert_eq!(found, in_python, "{source:?}");
            added += 1;
        }
    }
    assert!(kept > 500 && added > 500, "{kept} and {added}");
}

#[test]
fn a_reduced_alphabet_gives_the_same_results_throughout_unicode() {
    let edges = ['\u{d7ff}', '\u{e000}', '\u{212a}', char::MAX];
    let sample = ('\0'..'\u{500}').chain(('\u{500}'..char::MAX).step_by(251));
    let texts = Vec::from_iter(sample.chain(edges).map(|one| format!("a{one}")));
    for source in [
        r"a\w",
        r"a\W",
        r"a\b\D",
        r"a(?-u:\b)\pL",
        r"(?i)\w(k|é|σ)",
        r"a[\p{Greek}&&\p{Lu}]|\d|ж",
        r"\w[\x{d7ff}\x{10ffff}]",
        r"\w[^\x{e000}]",
    ] {
        let reduced = Pattern::compile(source, Version::V8).unwrap();
        assert!(reduced.alphabet.is_some(), "{source}");
        let plain = regex::Regex::new(source).unwrap();
        for text in &texts {
            let found = reduced.search(text.as_bytes()).unwrap();
            assert_eq!(found, plain.is_match(text), "{source} {text:?}");
        }
    }
}

#[test]
fn a_pattern_of_the_largest_size_is_compiled_once() {
    let cache = Cache::new();
    let find = |()| cache.find_or_compile(br"^\w{1,30}$", Version::V7).unwrap();
    let [first, second] = [(); 2].map(find);
    assert_eq!(Some(&first.size), SIZE_LIMITS.last());
    assert!(Arc::ptr_eq(&first, &second));
}

#[test]
fn a_hundred_patterns_with_counted_classes_are_compiled_once() {
    let cache = Cache::new();
    let find = |count| {
        let source = format!(r"^[\w.-]{{1,{count}}}$");
        cache
            .find_or_compile(source.as_bytes(), Version::V8)
            .unwrap()
    };
    let first: Vec<_> = (1..=100).map(find).collect();
    for (count, first) in (1..).zip(first) {
        assert!(Arc::ptr_eq(&first, &find(count)), "{count}");
    }
}

#[test]
fn the_cache_is_bounded_and_keeps_a_pattern_that_is_in_regular_use() {
    let cache = Cache::new();
    let find = |source: &str| {
        cache
            .find_or_compile(source.as_bytes(), Version::V8)
            .unwrap()
    };
    let (regular, unused) = (find("regular"), find("unused"));
    for number in 0..CACHE_BYTES_MAX / regular.memory_bytes() {
        find(&number.to_string());
        assert!(Arc::ptr_eq(&regular, &find("regular")));
    }
    assert_eq!(Arc::strong_count(&unused), 1);
}
