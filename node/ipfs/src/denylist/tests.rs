use ipfs_cluster_tests::stubs::cid;
use proptest::prelude::*;

use super::*;

fn with_lists(files: &[&str]) -> Denylist {
    let denylist = Denylist::default();
    let parse = |(n, file): (u8, &&str)| RuleList::parse(&format!("list {n}"), file.as_bytes());
    let lists = (1..).zip(files).map(|file| Arc::new(parse(file).unwrap()));
    denylist.set_lists(lists.collect());
    denylist
}

fn denied_by(denylist: &Denylist, path: &str) -> Option<String> {
    denylist.denied_by(&Subject::parse(path).unwrap())
}

/// Checks rules against paths that they deny and allow. `@` stands for the path of a CID.
fn assert_rules(rules: &str, denied: &[&str], allowed: &[&str]) {
    let expand = |text: &str| text.replace('@', &format!("/ipfs/{}", cid(1)));
    let denylist = with_lists(&[&expand(rules)]);
    for path in denied.iter().chain(allowed) {
        let is_denied = denied_by(&denylist, &expand(path)).is_some();
        assert_eq!(is_denied, denied.contains(path), "{rules}: {path}");
    }
}

#[test]
fn plain_rules_match_paths_and_prefixes() {
    assert_rules("@", &["@", "@/", "@/a"], &["bafkqaaa"]);
    assert_rules("@/a%20b/", &["@/a b", "@//a b/", "@/a b/c"], &["@", "@/a"]);
    assert_rules("@/a\n!@/a/b", &["@/a/c/d"], &["@/a/b", "@/a/b/c"]);
    assert_rules("@/*", &["@", "@/a"], &[]);
    // A read needs the root, and archives of a permitted root contain all files.
    assert_rules("@/*\n!@/a", &["@", "@/a"], &[]);
    assert_rules("@/*\n!@\n!@/a", &["@/b"], &["@", "@/a"]);
    for rule in ["@/test*", "@/test/*"] {
        assert_rules(rule, &["@/test", "@/test2", "@/test/a"], &["@", "@/tes"]);
    }
    assert_rules(
        "@/blocked*\n!@/blockednot\n!@/blocked/exceptions*",
        &["@/blocked", "@/blockednot/a", "@/blocked/yes"],
        &["@/blockednot", "@/blocked/exceptions/a"],
    );
    assert_rules("!/ipns/a.test\n/ipns/a.test", &["/ipns/A.test/x"], &[]);
    assert_rules("/ipns/a.test\n!/ipns/a.test", &[], &["/ipns/a.test"]);
    assert_rules("/ipns/a.test/x", &["/ipns/a.test/x"], &["/ipns/a.test"]);
}

#[test]
fn lines_of_kubo_have_same_effect() {
    for hints in ["reason=complaint", "a:b c=d", "complaint 17", "\t# note"] {
        assert_rules(&format!("@/a {hints}"), &["@/a"], &["@", "@/b"]);
    }
    for mark in ["!", "+", "-"] {
        assert_rules(&format!("@/a*\n{mark}@/a2"), &["@/a1"], &["@/a2"]);
    }
    assert_rules("@/a+b", &["@/a b", "@/a+b"], &["@/a"]);
    assert_rules("@/a%2Bb", &["@/a+b"], &["@/a b"]);
    assert_rules("@/a b.jpg x=y", &["@/a", "@/a b.jpg"], &["@/b.jpg"]);
    assert_rules("@/a", &["@/./a", "@/b/../a"], &["@/a/.."]);
    assert_rules("version: 0\n---\n@\u{a0}", &["@"], &[]);
    assert_rules("/ipns/a_b.test", &["/ipns/A_b.test/x"], &["/ipns/a.test"]);
    let key = "/ipns/QmVTF1yEejXd9iMgoRTFDxBv7HAz9kuZcQNBzHrceuK9HR";
    let rule = "/ipns/bafybeidjwik6im54nrpfg7osdvmx7zojl5oaxqel5cmsz46iuelwf5acja";
    assert_rules(rule, &[key], &["@"]);
    let legacy = format_rule(&subject::sha256("a.test/x"));
    assert_rules(&legacy, &["/ipns/a.test/x"], &["/ipns/a.test"]);
}

#[test]
fn commands_and_lists_read_text_alike() {
    let key = "k51qzi5uqu5dlvj2baxnqndepeb86cbk3ng7n3i46uzyxzyqj2xjonzllnv0v8";
    let (on_key, below_key) = (
        format!("http://{key}.ipns.gw.test/p"),
        format!("/ipns/{key}/p"),
    );
    for (text, path) in [
        ("@/a%20b/%C3%BC", "@/a b/\u{fc}"),
        ("@/a%2520b", "@/a%20b"),
        ("@/100%", "@/100%"),
        ("@/f?download=true", "@/f"),
        ("@?filename=a/b", "@"),
        ("@/f%3Fp=1", "@/f?p=1"),
        ("@/why?/a=b", "@/why?/a=b"),
        ("@/#1", "@/#1"),
        ("https://gw.test@/a%20b?x#y", "@/a b"),
        ("https://gateway.ipfs.test//x@/a%20b", "@/a b"),
        ("gw.test@/%231%3F%2520", "@/#1?%20"),
        (
            "https://my--a-test.ipns.gw.test/ipfs/a.png",
            "/ipns/my-a.test/ipfs/a.png",
        ),
        ("/ipfs@", "@"),
        ("dweb:@", "@"),
        ("https://gw.test/ipfs/?uri=ipfs:@/a%2520b", "@/a b"),
        ("gw.test/ipfs/?uri=ipfs:@/a%2520b", "@/a b"),
        ("/ipfs/?uri=ipfs:@/a%2520b", "@/a b"),
        (&on_key, &below_key),
        ("https://my--a-test.ipns.gw.test/p", "/ipns/my-a.test/p"),
        (
            "http://www.a.test.ipns.localhost:80/p",
            "/ipns/www.a.test/p",
        ),
        ("http://a.test.ipns.localhost/p", "/ipns/a.test/p"),
        ("http://A.test:8080/a%20b?x", "/ipns/a.test/a b"),
    ] {
        let expand = |text: &str| text.replace('@', &format!("/ipfs/{}", cid(1)));
        let subject = Subject::parse(&expand(path)).unwrap();
        assert_eq!(parse_rule(&expand(text)), Ok(subject.hash()), "{text}");
        assert_eq!(Subject::parse_link(&expand(text)), Ok(subject), "{text}");
        assert_rules(text, &[path], &["/ipns/a.test"]);
    }
    assert_rules(
        "https://a.test/x@",
        &["@", "/ipns/a.test/x@"],
        &["/ipns/a.test"],
    );
    assert_rules("@/f?p=1", &["@/f?p=1"], &["@"]);
    assert_rules("@/f?p=*", &["@/f?p=1"], &["@/f2"]);
    for link in ["http://127.0.0.1/a", "http://a.test/ipfs/x", "ftp://a.test"] {
        assert!(parse_rule(link).is_err(), "{link}");
    }
    assert!(RuleList::parse("", b"Bad gateway, see\nhttps://a.test/status").is_err());
}

#[test]
fn rule_with_a_blank_after_a_name_is_refused() {
    let root = cid(1);
    for text in [format!("{root}/x "), format!("\"/ipfs/{root}/x \"\n")] {
        assert!(
            parse_rule(&text).unwrap_err().contains("write %20"),
            "{text}"
        );
    }
    for (text, path) in [("/x%20", "/x "), ("/x\r\n", "/x"), (" ", "")] {
        let subject = Subject::parse(&format!("{root}{path}")).unwrap();
        assert_eq!(parse_rule(&format!(" {root}{text}")), Ok(subject.hash()));
    }
}

#[test]
fn path_without_root_applies_below_all_roots() {
    assert_rules("a/b", &["@/a/b", "/ipns/a.test/a/b"], &["@/a", "@/c/a/b"]);
    assert_rules("/a/*\n+a/b", &["@/a", "@/a/c"], &["@", "@/a/b"]);
    assert_rules("/ipns/a.test\nsecret", &["@/secret"], &["@"]);
    assert_rules("*", &["@/a"], &["@"]);
    let mistyped = &cid(1).to_string()[..45];
    for line in [mistyped, "/ipfs/Qm/a", "/IPFS/a", "list of 2024", "name:"] {
        let list = RuleList::parse("", format!("{}\n{line}", cid(2)).as_bytes()).unwrap();
        assert_eq!((list.len(), list.invalid_lines()), (1, 1), "{line}");
    }
    for page in ["Forbidden", "<style>\n/*\nlogo.png\n*/"] {
        assert!(RuleList::parse("", page.as_bytes()).is_err(), "{page}");
    }
}

#[test]
fn rules_for_empty_blocks_are_ignored() {
    for cid in [
        "QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn",
        "bafybeiczsscdsbs7ffqz55asqdf3smv6klcw3gofszvwlyarci47bgf354",
        "bafyaabakaieac",
        "bafkreihdwdcefgh4dqkjv67uzcmw7ojee6xedzdetojuzjevtenxquvyku",
        "bafkqaaa",
        "QmbFMke1KXqnYyBBWxB74N4c5SBnJMVAiMNRcGu6x1AwQH",
        "bafyreigbtj4x7ip5legnfznufuopl4sg4knzc2cof6duas4b3q2fy6swua",
        "baguqeeraiqjw7i2vwntyuekgvulpp2det2kpwt6cd7tx5ayqybqpmhfk76fa",
    ] {
        let legacy = subject::sha256(format!("{cid}/")).0;
        let legacy = multibase::Base::Base16Lower.encode(legacy);
        let hashed = format_rule(&parse_rule(cid).unwrap());
        let rules = format!("/ipfs/{cid}\n/ipfs/{cid}/*\n//{legacy}\n{hashed}\n@");
        assert_rules(&rules, &["@"], &[cid]);
    }
}

/// The hashes are the examples of the specification.
#[test]
fn hashed_rules_match_examples_of_specification() {
    assert_rules(
        "//QmX9dhRcQcKUw3Ws8485T5a9dtjrSCQaUAHnG4iK9i4ceM",
        &[
            "bafybeidjwik6im54nrpfg7osdvmx7zojl5oaxqel5cmsz46iuelwf5acja",
            "QmVTF1yEejXd9iMgoRTFDxBv7HAz9kuZcQNBzHrceuK9HR",
        ],
        &["@"],
    );
    let root = "bafyb4ieqht3b2rssdmc7sjv2cy2gfdilxkfh7623nvndziyqnawkmo266a";
    assert_rules(
        "//gW813G35CnLsy7gRYYHuf63hrz71U1xoLFDVeV7actx6oX",
        &[&format!("{root}/path")],
        &[root, &format!("{root}/path2")],
    );
    let root = "bafybeiefwqslmf6zyyrxodaxx4vwqircuxpza5ri45ws3y5a62ypxti42e";
    let rule = "//d9d295bde21f422d471a90f2a37ec53049fdf3e5fa3ee2e8f20e10003da429e7";
    assert_rules(rule, &[root], &[&root.replace("bafyb", "bafkr")]);
    let rule = "//3f8b9febd851873b3774b937cce126910699ceac56e72e64b866f8e258d09572";
    assert_rules(rule, &[&format!("{root}/path")], &[root]);
    let rule = "//c555c4de78827ba42527dd3dc5398db38d6c0a8c345a88e0158b2d100f317e50";
    assert_rules(rule, &["/ipns/bad-domain-name.tld"], &["/ipns/a.test"]);
}

#[test]
fn files_from_any_editor_have_same_rules() {
    let plain = format!("version: 1\nname: x\n---\n# note\n\n{} a:b\n?\n", cid(1));
    let windows = format!("\u{feff}---\n{plain}").replace('\n', " \r\n");
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    let mac = plain.replace('\n', "\r");
    for file in [plain.as_bytes(), mac.as_bytes(), windows.as_bytes(), &utf16] {
        let list = RuleList::parse("", file).unwrap();
        assert_eq!((list.len(), list.invalid_lines()), (1, 1));
        assert_eq!(list.denies(&Subject::of_cid(cid(1))), Some(true));
    }
    for (file, cause) in [("version: 2\n---\n", "version"), ("<html>", "no valid")] {
        let error = RuleList::parse("", file.as_bytes()).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn later_list_decides_but_cluster_prevails() {
    let (one, two) = (format!("/ipfs/{}", cid(1)), format!("/ipfs/{}", cid(2)));
    let mut denylist = with_lists(&[&format!("{one}\n{two}"), &format!("!{one}\n!{one}/a")]);
    assert_eq!(denied_by(&denylist, &one), None);
    assert_eq!(denied_by(&denylist, &two).unwrap(), "list 1");
    let hash = parse_rule(&format!("https://gw.test{one}/a/")).unwrap();
    assert_eq!(parse_rule(&format_rule(&hash)), Ok(hash));
    let (version, hashes) = (1, vec![hash]);
    denylist.cluster = watch::channel(DeniedHashes { version, hashes }).1;
    for (path, is_denied) in [("", false), ("/a", true), ("/a/b", true), ("/ab", false)] {
        let list = denied_by(&denylist, &format!("{one}{path}"));
        assert_eq!(list.as_deref(), is_denied.then_some(CLUSTER_LIST), "{path}");
    }
    assert!(parse_rule(&format!("{one}/*")).is_err());
}

proptest! {
    #[test]
    fn garbage_never_panics(text in "(!?(//|/ipfs/|/ipns/|---\n)?\\PC{0,70}\\*?\n){0,5}") {
        let _ = (RuleList::parse("", text.as_bytes()), parse_rule(&text));
    }
}

#[test]
fn error_text_of_a_server_is_not_a_list() {
    for text in ["Unauthorized", "Unauthorized.", "Maintenance..."] {
        assert!(RuleList::parse("list", text.as_bytes()).is_err(), "{text}");
    }
}
