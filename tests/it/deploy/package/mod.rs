//! The Debian package: its contents, its installation into a scratch root, and the installed files.

mod cron;
mod manual;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::{env, fs};

use crate::deploy::systemd::units::verify;
use crate::world::{BUILT_BINARY, OUTBOXD, World};

const CONFIGURATION: &str = "/etc/outboxd/outboxd.toml";

/// The files that the package installs, with their modes. All other files belong to the manual.
const FILES: [(&str, &str); 17] = [
    ("-rw-r-----", CONFIGURATION),
    ("-rwxr-xr-x", "/usr/bin/outboxd"),
    ("-rw-r--r--", "/usr/lib/systemd/system/outboxd-once.service"),
    ("-rw-r--r--", "/usr/lib/systemd/system/outboxd.service"),
    ("-rw-r--r--", "/usr/lib/systemd/system/outboxd.timer"),
    ("-rw-r--r--", "/usr/lib/systemd/system/outboxd-once@.service"),
    ("-rw-r--r--", "/usr/lib/systemd/system/outboxd@.service"),
    ("-rw-r--r--", "/usr/lib/systemd/system/outboxd@.timer"),
    ("-rw-r--r--", "/usr/share/doc/outboxd/CHANGELOG.md"),
    ("-rw-r--r--", "/usr/share/doc/outboxd/changelog.gz"),
    ("-rw-r--r--", "/usr/share/doc/outboxd/copyright"),
    ("-rw-r--r--", "/usr/share/doc/outboxd/examples/outboxd.cron"),
    ("-rw-r--r--", "/usr/share/doc/outboxd/packaging/alerts.yml"),
    ("-rw-r--r--", "/usr/share/doc/outboxd/packaging/grafana-dashboard.json"),
    ("-rw-r--r--", "/usr/share/outboxd/recommended.toml"),
    ("-rw-r--r--", "/usr/share/outboxd/roles.sql"),
    ("drwxr-x---", "/etc/outboxd/"),
];

/// A package of the binary under test, in a temporary folder.
struct Package {
    folder: tempfile::TempDir,
    path: String,
}

impl Package {
    fn build() -> Package {
        let folder = tempfile::tempdir().unwrap();
        let binary = folder.path().join("outboxd");
        // The binary is stripped, because debug information would be nearly all of the package.
        succeeds(Command::new("strip").args([OUTBOXD, "-o"]).arg(&binary));
        let manual = Path::new(BUILT_BINARY).with_file_name("examples").join("manual");
        assert!(manual.is_file(), "{} is not built; run: cargo build --examples", manual.display());
        let said = succeeds(
            Command::new("sh")
                .arg("packaging/deb.sh")
                .env("BINARY", &binary)
                .env("MANUAL", manual)
                .env("OUT", folder.path())
                .env("COMPRESSION", "none"),
        );
        Package { folder, path: said.trim_end().into() }
    }

    fn deb(&self, arguments: &[&str]) -> String {
        let (what, further) = arguments.split_first().unwrap();
        succeeds(Command::new("dpkg-deb").arg(what).arg(&self.path).args(further))
    }

    /// Extracts the package, and returns the root of its files.
    fn extract(&self) -> PathBuf {
        let root = self.folder.path().join("extracted");
        self.deb(&["-x", root.to_str().unwrap()]);
        self.deb(&["-e", root.join("DEBIAN").to_str().unwrap()]);
        root
    }
}

fn output(command: &mut Command) -> Output {
    command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"))
}

/// Runs a program that must succeed, and returns its standard output.
fn succeeds(command: &mut Command) -> String {
    let output = output(command);
    let said = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{command:?}: {said}{}", String::from_utf8_lossy(&output.stderr));
    said
}

fn says_its_version(binary: &Path) {
    let said = succeeds(Command::new(binary).arg("--version"));
    assert_eq!(said, format!("outboxd {}\n", env!("CARGO_PKG_VERSION")));
}

fn architecture() -> String {
    succeeds(Command::new("dpkg").arg("--print-architecture")).trim_end().into()
}

/// Every commented-out setting in the example file must be valid when it is uncommented.
#[test]
fn the_example_config_is_valid_both_as_shipped_and_with_all_examples_uncommented() {
    let world = World::new();
    let example = fs::read_to_string("packaging/outboxd.toml").unwrap();
    world.configure(&example);
    world.once(&["--dry-run"], 0);
    let lines = example.lines().map(|line| match line.strip_prefix('#') {
        Some(rest) if !rest.starts_with(' ') => rest,
        _ => line,
    });
    let all = lines.collect::<Vec<_>>().join("\n");
    assert!(all.contains("\n[[route]]\n"), "{all}");
    world.configure(&all);
    // The URLs in the environment override those of the example.
    world.once(&["--dry-run"], 0);
}

#[test]
fn a_purge_disables_the_packaged_units_and_no_others() {
    let root = tempfile::tempdir().unwrap();
    let units = root.path().join("etc/systemd/system");
    let links = [
        ("multi-user.target.wants/outboxd.service", "/lib/systemd/system/outboxd.service", false),
        ("multi-user.target.wants/outboxd@shop.service", "/usr/lib/systemd/system/outboxd@.service", false),
        ("timers.target.wants/outboxd.timer", "/lib/systemd/system/outboxd.timer", false),
        ("multi-user.target.wants/outboxd-own.service", "/etc/systemd/system/outboxd-own.service", true),
        ("multi-user.target.wants/other.service", "/lib/systemd/system/other.service", true),
        ("outboxd-once.service", "/dev/null", true),
    ];
    for (link, target, _) in links {
        fs::create_dir_all(units.join(link).parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(target, units.join(link)).unwrap();
    }
    for step in ["remove", "purge"] {
        succeeds(Command::new("sh").args(["packaging/debian/postrm", step]).env("DPKG_ROOT", root.path()));
        for (link, _, stays) in links {
            assert_eq!(units.join(link).is_symlink(), stays || step == "remove", "{link} after {step}");
        }
    }
}

/// These tests need dpkg.
mod slow {
    use super::*;

    #[test]
    fn an_upgrade_restarts_the_relays_and_a_first_installation_does_not() {
        // The script finds a running systemd, and its calls of `systemctl` are only printed.
        let script =
            fs::read_to_string("packaging/debian/postinst").unwrap().replace("/run/systemd/system", "/");
        let script = format!("systemctl() {{ echo \"called $1\"; }}\n{script}");
        for (previous, restarts) in [("", false), ("0.4.0", true)] {
            let said = succeeds(Command::new("sh").args(["-c", &script, "postinst", "configure", previous]));
            assert!(said.contains("called daemon-reload"), "{said}");
            assert_eq!(said.contains("called try-restart"), restarts, "{previous}: {said}");
        }
    }

    fn assert_an_edited_config_file_is_kept_until_the_purge(package: &Package) {
        let root = package.folder.path().join("root");
        for folder in ["var/lib/dpkg/updates", "var/lib/dpkg/info", "var/lib/dpkg/triggers", "var/log"] {
            fs::create_dir_all(root.join(folder)).unwrap();
        }
        for file in ["var/lib/dpkg/status", "var/lib/dpkg/available"] {
            fs::write(root.join(file), "").unwrap();
        }
        // Only root may install, so other users run dpkg as root of a user namespace.
        let is_root = succeeds(Command::new("id").arg("-u")) == "0\n";
        let dpkg = |arguments: &[&str]| {
            let mut command = Command::new(if is_root { "dpkg" } else { "unshare" });
            succeeds(
                command
                    // dpkg insists on `ldconfig`, which is not in an ordinary user's PATH.
                    .env("PATH", format!("{}:/usr/sbin:/sbin", env::var("PATH").unwrap()))
                    .args(["--map-root-user", "dpkg"].iter().filter(|_| !is_root))
                    .arg(format!("--root={}", root.display()))
                    .arg(format!("--log={}/var/log/dpkg.log", root.display()))
                    .args(["--force-depends", "--force-script-chrootless", "--force-confold"])
                    .args(arguments),
            )
        };
        dpkg(&["--install", &package.path]);
        says_its_version(&root.join("usr/bin/outboxd"));
        let status = dpkg(&["--status", "outboxd"]);
        assert!(status.contains("\nStatus: install ok installed\n"), "{status}");
        let path = root.join(CONFIGURATION.trim_start_matches('/'));
        let written = "interval = \"5s\"\n";
        fs::write(&path, written).unwrap();
        dpkg(&["--install", &package.path]);
        assert_eq!(fs::read_to_string(&path).unwrap(), written);
        dpkg(&["--remove", "outboxd"]);
        assert!(path.exists() && !root.join("usr/bin/outboxd").exists());
        dpkg(&["--purge", "outboxd"]);
        for left in ["etc/outboxd", "usr/share/doc/outboxd", "usr/lib/systemd/system/outboxd.service"] {
            assert!(!root.join(left).exists(), "{left}");
        }
    }

    #[test]
    fn the_package_has_the_expected_metadata_files_modes_and_scripts() {
        let package = Package::build();
        assert!(package.path.ends_with(&format!(
            "/outboxd_{}_{}.deb",
            env!("CARGO_PKG_VERSION"),
            architecture()
        )));
        let control = package.deb(&["-f"]);
        let fields: BTreeMap<&str, &str> = control.lines().filter_map(|line| line.split_once(": ")).collect();
        assert_eq!((fields["Package"], fields["Version"]), ("outboxd", env!("CARGO_PKG_VERSION")));
        assert_eq!(fields["Architecture"], architecture());
        assert!(fields["Depends"].contains("libc6") && !fields["Depends"].contains('$'), "{control}");
        assert_eq!(fields["Depends"].contains("libssl3"), cfg!(feature = "tls"), "{control}");
        assert!(fields["Installed-Size"].parse::<u64>().is_ok_and(|kib| kib > 1_000), "{control}");
        assert!(fields["Maintainer"].ends_with('>') && fields["Description"].len() <= 80, "{control}");
        assert!(control.lines().filter(|line| line.starts_with(' ')).count() > 1, "{control}");

        let contents = package.deb(&["-c"]);
        let mut files = BTreeMap::new();
        for line in contents.lines() {
            let words: Vec<&str> = line.split_whitespace().collect();
            assert_eq!(words[1], "root/root", "{line}");
            files.insert(words[5].trim_start_matches('.'), words[0]);
        }
        for (mode, path) in FILES {
            assert_eq!(files.get(path), Some(&mode), "{path} in\n{contents}");
        }
        let others = files.iter().filter(|(path, _)| !FILES.iter().any(|it| it.1 == **path));
        let others =
            others.filter(|(path, mode)| !(path.starts_with("/usr/share/") && **mode == "-rw-r--r--"));
        let others: Vec<_> = others.filter(|(_, mode)| **mode != "drwxr-xr-x").collect();
        assert!(others.is_empty(), "{others:?}");

        let root = package.extract();
        let read = |path: &str| fs::read_to_string(root.join(path)).unwrap();
        assert_eq!(read("DEBIAN/conffiles"), format!("{CONFIGURATION}\n"));
        succeeds(Command::new("md5sum").args(["--check", "--quiet", "DEBIAN/md5sums"]).current_dir(&root));
        for script in ["postinst", "prerm", "postrm"] {
            let text = read(&format!("DEBIAN/{script}"));
            assert!(text.starts_with("#!/bin/sh\n") && text.contains("\nset -e\n"), "{text}");
            assert!(!text.contains("systemctl enable") && !text.contains("systemctl start"), "{text}");
            succeeds(Command::new("sh").arg("-n").arg(root.join("DEBIAN").join(script)));
        }
        let doc = |name: &str| read(&format!("usr/share/doc/outboxd/{name}"));
        assert!(
            doc("copyright").contains("/common-licenses/Apache-2.0.\n")
                && doc("copyright").contains(" MERCHANTABILITY")
        );
        assert_eq!(doc("README.md"), fs::read_to_string("README.md").unwrap());
        manual::verify(&root.join("usr/share"));
        let (stops, restarts) = (read("DEBIAN/prerm"), read("DEBIAN/postinst"));
        for unit in files.keys().filter_map(|it| it.strip_prefix("/usr/lib/systemd/system/")) {
            assert!(stops.contains(&unit.replace('@', "@*")), "{unit} would outlive the binary");
        }
        assert!(restarts.contains("try-restart outboxd.service 'outboxd@*.service'"), "{restarts}");
        says_its_version(&root.join("usr/bin/outboxd"));
        verify(&root.join("usr/lib/systemd/system"), &root.join("usr/bin/outboxd"));
        assert_an_edited_config_file_is_kept_until_the_purge(&package);
    }

    #[test]
    fn a_package_has_the_architecture_of_its_binary_and_not_that_of_the_machine() {
        let folder = tempfile::tempdir().unwrap();
        let binary = folder.path().join("outboxd");
        fs::copy("/bin/true", &binary).unwrap();
        let mut bytes = fs::read(&binary).unwrap();
        let (elf_machine, other) = if architecture() == "arm64" { (62, "amd64") } else { (183, "arm64") };
        bytes[18] = elf_machine;
        fs::write(&binary, &bytes).unwrap();
        let packed = output(
            Command::new("sh")
                .arg("packaging/deb.sh")
                .env("BINARY", &binary)
                .env("CARGO", "false")
                .env("OUT", folder.path())
                .env("COMPRESSION", "none"),
        );
        // A prebuilt binary is packed without cargo, and so without man pages.
        let warning = String::from_utf8_lossy(&packed.stderr);
        assert!(packed.status.success() && warning.contains("no man pages"), "{packed:?}");
        let package = Package { folder, path: String::from_utf8_lossy(&packed.stdout).trim_end().into() };
        assert_eq!(package.deb(&["-f", "Architecture"]).trim_end(), other);
        let contents = package.deb(&["-c"]);
        assert!(
            contents.contains("/usr/bin/outboxd\n") && !contents.contains("/usr/share/man"),
            "{contents}"
        );
    }
}
