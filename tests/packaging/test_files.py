"""The archive, the Debian package, the notices and the errors of build.sh."""

import os
import re
import unittest

from containers import PACKAGES, PACKAGING, WORK, image, package, run

SHARED = [
    "bin/streamgauge",
    "share/bash-completion/completions/streamgauge",
    "share/fish/vendor_completions.d/streamgauge.fish",
    "share/zsh/vendor-completions/_streamgauge",
    "share/man/man1/streamgauge.1.gz",
    "share/man/man1/streamgauge-serve.1.gz",
]
# The words with which each licence grants its rights.
GRANT = re.compile(
    "Permission is hereby granted, free of charge"
    "|hereby grants to You a perpetual"
    "|Redistribution and use in source and binary forms"
    "|Permission to use, copy, modify, and(/or)? distribute"
    "|Permission is granted to anyone to use this software"
)


def texts_by_component(notices):
    texts = {}
    for section in notices.split(f"\n{'=' * 100}\n")[1:]:
        components, text = section.split(f"\n{'-' * 100}\n", 1)
        for component in components.splitlines():
            name = component.split(" (")[0]
            texts[name] = f"{texts.get(name, '')} {' '.join(text.split())}"
    return texts


class Files(unittest.TestCase):
    def assert_files(self, root, names):
        for name in names:
            self.assertGreater((root / name).stat().st_size, 50, name)

    def test_every_file_has_its_checksum(self):
        checked = run("env", "-C", PACKAGES, "sha256sum", "--check", "SHA256SUMS").stdout
        names = [line.removesuffix(": OK") for line in checked.splitlines()]
        self.assertCountEqual([*names, "SHA256SUMS"], os.listdir(PACKAGES))

    def test_the_archive_has_a_stripped_binary_that_names_its_symbols(self):
        archive, symbols = package("*.tar.gz"), package("*.debug")
        run("tar", "-xf", archive, "-C", WORK)
        root = WORK / archive.name.removesuffix(".tar.gz")
        self.assert_files(root, [*SHARED, "LICENSE"])
        binary = root / "bin/streamgauge"
        self.assertNotIn(".symtab", run("readelf", "--sections", binary).stdout)
        self.assertTrue(symbols.name.encode() in binary.read_bytes(), "no debug link")

    def test_the_deb_has_its_files_and_a_valid_unit(self):
        deb, root = package("*.deb"), WORK / "deb"
        run("dpkg-deb", "--raw-extract", deb, root)
        self.assert_files(root / "usr", SHARED)
        self.assertRegex(run("dpkg-deb", "--field", deb, "Depends").stdout, r"libc6 \(>= ")
        [settings] = (root / "DEBIAN/conffiles").read_text().split()
        self.assert_files(root, [settings.lstrip("/")])
        for line in run("dpkg-deb", "--contents", deb).stdout.splitlines():
            self.assertRegex(line, r"^[-d]rw[-x]r-[-x]r-[-x] root/root ")

        unit = (root / "usr/lib/systemd/system/streamgauge.service").read_text()
        self.assertIn(f"--config {settings}\n", unit)
        moved = WORK / "streamgauge.service"
        moved.write_text(unit.replace("ExecStart=", f"ExecStart={root}"))
        verified = run("systemd-analyze", "verify", "--man=no", moved)
        self.assertNotIn("streamgauge", verified.stderr)

    def test_the_deb_names_its_maintainer_with_an_address(self):
        maintainer = run("dpkg-deb", "--field", package("*.deb"), "Maintainer").stdout
        self.assertRegex(maintainer, r"^[^<>]+ <\S+@\S+>$")
        command = [PACKAGING / "build.sh", "--binary", "/bin/true", "deb"]
        result = run("env", "DEB_MAINTAINER=Someone", *command, check=False)
        self.assertIn("Name <address>", result.stderr)

    def test_every_package_has_the_licence_of_every_crate(self):
        image()
        doc = "usr/share/doc/streamgauge"
        notices = (WORK / "rootfs" / doc / "THIRD-PARTY-NOTICES").read_text()
        archived = run("tar", "-xOf", package("*.tar.gz"), "--wildcards", "*/THIRD-PARTY-NOTICES")
        self.assertTrue(archived.stdout == notices, "the archive has other notices")
        extract = f'dpkg-deb --fsys-tarfile "$0" | tar -xO ./{doc}/copyright'
        in_deb = run("sh", "-c", extract, package("*.deb")).stdout
        self.assertTrue(in_deb.endswith(notices), "the Debian package has other notices")

        texts = texts_by_component(notices)
        options = ["--frozen", "--package=streamgauge", "--edges=normal", "--prefix=none"]
        tree = run("env", "-C", PACKAGING.parent, "cargo", "tree", *options).stdout
        crates = {it for it in re.findall(r"(?m)^(\S+) v(\S+)", tree) if "streamgauge" not in it[0]}
        self.assertGreater(len(crates), 100)
        for name, version in crates:
            text = texts.get(f"{name} {version}", "")
            self.assertTrue(GRANT.search(text), f"{name} {version} has no licence text")

        # These hold the rights to vendored code.
        for component, holder in [
            ("zstd-sys ", "Meta Platforms"),
            ("libmimalloc-sys ", "Microsoft Corporation"),
            ("ring ", "Brian Smith"),
            ("ring ", "fiat-crypto authors"),
            ("regex-syntax ", "Unicode, Inc."),
            ("uPlot", "Leon Sorokin"),
        ]:
            found = [name for name, text in texts.items() if holder in text]
            self.assertTrue(any(name.startswith(component) for name in found), holder)

    def test_build_sh_says_what_is_wrong(self):
        for arguments, message in [
            (["rpm"], "build.sh [--binary FILE]"),
            (["--binary"], "build.sh [--binary FILE]"),
            (["--binary", WORK / "absent"], "absent does not exist"),
            (["--binary", "/bin/true"], "is not streamgauge"),
            (["--notices", WORK / "absent"], "absent does not exist, or is empty"),
        ]:
            result = run(PACKAGING / "build.sh", *arguments, check=False)
            self.assertNotEqual(result.returncode, 0)
            self.assertIn(message, result.stderr)
