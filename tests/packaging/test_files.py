"""The archive, the Debian package and the errors of build.sh."""

import os
import unittest

from containers import PACKAGES, PACKAGING, WORK, package, run

SHARED = [
    "bin/streamgauge",
    "share/bash-completion/completions/streamgauge",
    "share/fish/vendor_completions.d/streamgauge.fish",
    "share/zsh/vendor-completions/_streamgauge",
    "share/man/man1/streamgauge.1.gz",
    "share/man/man1/streamgauge-serve.1.gz",
]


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

    def test_build_sh_says_what_is_wrong(self):
        for arguments, message in [
            (["rpm"], "build.sh [--binary FILE]"),
            (["--binary"], "build.sh [--binary FILE]"),
            (["--binary", WORK / "absent"], "absent does not exist"),
            (["--binary", "/bin/true"], "is not streamgauge"),
        ]:
            result = run(PACKAGING / "build.sh", *arguments, check=False)
            self.assertNotEqual(result.returncode, 0)
            self.assertIn(message, result.stderr)
