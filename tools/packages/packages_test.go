package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/goreleaser/nfpm/v2/files"
)

// buildStub builds a tiny stand-in for the heddle binary.
func buildStub(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	source := filepath.Join(dir, "main.go")
	if err := os.WriteFile(source, []byte("package main\n\nfunc main() { println(\"heddle v1.2.3\") }\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	binaryPath := filepath.Join(dir, "heddle")
	if err := runCommand(nil, "go", "build", "-trimpath", "-o", binaryPath, source); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(binaryPath+"-client", []byte("the client"), 0o755); err != nil {
		t.Fatal(err)
	}
	return binaryPath
}

// buildRelease builds a release for Linux and Windows in a fresh copy of the tree, so that file
// times differ between calls.
func buildRelease(t *testing.T, tree, binaryPath string) release {
	t.Helper()
	work := t.TempDir()
	for _, dir := range []string{"deploy", "docs"} {
		if err := os.CopyFS(filepath.Join(work, dir), os.DirFS(filepath.Join(tree, dir))); err != nil {
			t.Fatal(err)
		}
	}
	for _, name := range []string{"Makefile", "LICENSE", "README.md"} {
		b, err := os.ReadFile(filepath.Join(tree, name))
		if err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(filepath.Join(work, name), b, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	t.Chdir(work)
	r := release{
		out: t.TempDir(), version: "v1.2.3-rc.1", commit: strings.Repeat("c", 40),
		time: time.Unix(1_800_000_000, 0), manual: t.TempDir(), formats: linuxFormats,
	}
	page := filepath.Join(r.manual, "man/man1/heddle.1")
	if err := os.MkdirAll(filepath.Dir(page), 0o755); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(page, []byte(".TH heddle 1\n"), 0o644); err != nil {
		t.Fatal(err)
	}
	for _, goos := range []string{"linux", "windows"} {
		if err := r.pack(goos, "amd64", binaryPath, t.TempDir()); err != nil {
			t.Fatal(err)
		}
	}
	if err := r.finish(); err != nil {
		t.Fatal(err)
	}
	return r
}

func readSums(t *testing.T, r release) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(r.out, "SHA256SUMS"))
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

func TestReleaseFiles(t *testing.T) {
	tree, err := filepath.Abs("../..")
	if err != nil {
		t.Fatal(err)
	}
	binaryPath := buildStub(t)
	first := buildRelease(t, tree, binaryPath)
	got := readSums(t, first)
	for _, name := range []string{
		"heddle_1.2.3-rc.1_image_amd64.tar", "heddle_1.2.3-rc.1_linux_amd64.apk", "heddle_1.2.3-rc.1_linux_amd64.deb",
		"heddle_1.2.3-rc.1_linux_amd64.rpm", "heddle_1.2.3-rc.1_linux_amd64.tar.gz", "heddle_1.2.3-rc.1_windows_amd64.zip",
		"install.sh",
	} {
		if !strings.Contains(got, "  "+name+"\n") {
			t.Errorf("SHA256SUMS lacks %s", name)
		}
	}
	if again := readSums(t, buildRelease(t, tree, binaryPath)); again != got {
		t.Errorf("the build is not reproducible; first:\n%ssecond:\n%s", got, again)
	}
	binary, _ := os.ReadFile(binaryPath)
	archived, err := exec.Command("tar", "-xzOf", first.path("linux", "amd64", "tar.gz"), "usr/bin/heddle").Output()
	if err != nil || string(archived) != string(binary) {
		t.Errorf("the archive does not contain the full binary: %.20q, %v", archived, err)
	}
	if err := exec.Command("tar", "-tzf", first.path("linux", "amd64", "tar.gz"), "usr/share/doc/heddle/README.md").Run(); err != nil {
		t.Errorf("the archive does not contain the manual: %v", err)
	}
	if _, err := exec.LookPath("dpkg-deb"); err != nil {
		t.Log("dpkg-deb not found; not inspecting the deb")
		return
	}
	deb := first.path("linux", "amd64", "deb")
	out, err := exec.Command("dpkg-deb", "-I", deb).CombinedOutput()
	if err != nil || !strings.Contains(string(out), "Version: 1.2.3~rc.1") || !strings.Contains(string(out), "conffiles") {
		t.Errorf("dpkg-deb -I: %v\n%s", err, out)
	}
	out, err = exec.Command("dpkg-deb", "-c", deb).CombinedOutput()
	if err != nil {
		t.Error(err)
	}
	for _, name := range []string{
		"usr/bin/heddle", "usr/libexec/heddle/heddle", "etc/heddle/heddle.toml", "usr/lib/systemd/system/heddle.service",
		"usr/lib/NetworkManager/conf.d/heddle.conf", "usr/share/man/man1/heddle.1.gz", "usr/share/doc/heddle/copyright",
		"etc/ufw/applications.d/heddle", "usr/lib/firewalld/services/heddle.xml", "usr/lib/sysctl.d/00-heddle.conf",
		"usr/lib/firewalld/services/heddle-nodes.xml", "usr/lib/firewalld/services/heddle-devices.xml",
		"usr/share/doc/heddle/README.md", "usr/share/doc/heddle/docs/cli.md", "etc/fail2ban/action.d/heddle.py",
	} {
		if !strings.Contains(string(out), "./"+name+"\n") {
			t.Errorf("the deb lacks %s:\n%s", name, out)
		}
	}
}

// Removing the rpm must not leave the manual's directories behind.
func TestRPMOwnsTheManualsDirectories(t *testing.T) {
	list := []file{{name: "usr/bin/heddle"}, {name: "usr/share/doc/heddle/docs/guide/a.md"}, {name: "usr/share/doc/heddle/docs/guide/b.md"}}
	var got []string
	for _, c := range (release{version: "v1.2.3"}).info("rpm", "amd64", list).Contents {
		if c.Type == files.TypeDir {
			got = append(got, c.Destination)
		}
	}
	if want := []string{"/usr/share/doc/heddle", "/usr/share/doc/heddle/docs", "/usr/share/doc/heddle/docs/guide"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestApkPrerelease(t *testing.T) {
	for pre, want := range map[string]string{
		"": "", "rc.1": "rc1", "beta2": "beta2",
		"20261220223800.8607ee4aa0b1": "pre20261220223800", "0.20261220223800.8607ee4aa0b1": "pre20261220223800",
	} {
		if got := apkPrerelease(pre); got != want {
			t.Errorf("apkPrerelease(%q) = %q, want %q", pre, got, want)
		}
	}
}
