// Command packages builds the release files: Linux packages, archives for all platforms, a
// container image, the installer and checksums. The output depends only on the commit and the Go
// version.
package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/mod/module"
	"golang.org/x/mod/semver"
)

const allPlatforms = "linux/amd64,linux/arm64,darwin/amd64,darwin/arm64,windows/amd64,windows/arm64"

var linuxFormats = []string{"deb", "rpm", "apk", "archive", "image"}

func main() {
	out := flag.String("out", "dist", "output `directory`")
	platforms := flag.String("platforms", allPlatforms, "comma-separated `platforms` to build for")
	formats := flag.String("formats", strings.Join(linuxFormats, ","), "comma-separated `formats` to write for Linux")
	onlyVersion := flag.Bool("version", false, "only print the version that the packages get")
	onlyScan := flag.Bool("scan", false, "only run govulncheck, with the arguments, on the binaries in the output directory")
	flag.Parse()

	var err error
	switch {
	case *onlyVersion:
		err = printVersion()
	case *onlyScan:
		err = scan(*out, flag.Args())
	default:
		err = run(*out, strings.Split(*platforms, ","), strings.Split(*formats, ","))
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "packages: %v\n", err)
		os.Exit(1)
	}
}

func printVersion() error {
	r, err := describe("")
	if err == nil {
		fmt.Println(r.version)
	}
	return err
}

// release holds the settings shared by all release files.
type release struct {
	out     string // directory
	version string // in Go's format, such as v1.2.3
	commit  string
	time    time.Time // commit time, used for every packaged file
	manual  string    // man pages and completions, laid out like /usr/share
	formats []string  // some of linuxFormats
}

// run builds and packages the current directory's source for each platform.
func run(out string, platforms, formats []string) error {
	for _, format := range formats {
		if !slices.Contains(linuxFormats, format) {
			return fmt.Errorf("unknown format %q; use some of %s", format, strings.Join(linuxFormats, ","))
		}
	}

	tmp, err := os.MkdirTemp("", "heddle-packages-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(tmp)
	r, err := describe(out)
	if err != nil {
		return err
	}
	r.manual, r.formats = filepath.Join(tmp, "manual"), formats
	if err := runCommand(nil, "go", "test", "-vet=off", "-count=1", "-run=^TestManual$", "./cmd/heddle",
		"-manual", r.manual); err != nil {
		return err
	}
	if err := errors.Join(os.RemoveAll(out), os.MkdirAll(out, 0o755)); err != nil {
		return err
	}
	for _, p := range platforms {
		goos, arch, _ := strings.Cut(p, "/")
		binaryPath := filepath.Join(tmp, goos, arch, "heddle")
		if goos == "windows" {
			binaryPath += ".exe"
		}
		err := r.build(goos, arch, "", binaryPath)
		if err == nil && goos == "linux" {
			err = r.build(goos, arch, "client", binaryPath+"-client") // where `make install` looks
		}
		if err != nil {
			return err
		}
		if err := r.pack(goos, arch, binaryPath, tmp); err != nil {
			return fmt.Errorf("%s: %w", p, err)
		}
	}
	return r.finish()
}

// build keeps the symbol table. Without it, govulncheck reports every advisory of each module, both in
// the release's scan and to users.
func (r release) build(goos, arch, tags, binaryPath string) error {
	ld := fmt.Sprintf("-w -buildid= -X main.version=%s -X main.commit=%s", r.version, r.commit)
	return runCommand([]string{"CGO_ENABLED=0", "GOOS=" + goos, "GOARCH=" + arch}, "go", "build",
		"-trimpath", "-buildvcs=false", "-tags="+tags, "-ldflags", ld, "-o", binaryPath, "./cmd/heddle")
}

// pack writes all files of one platform.
func (r release) pack(goos, arch, binaryPath, tmp string) error {
	licences, err := licences(binaryPath)
	if err != nil {
		return err
	}
	if goos != "linux" {
		return r.archive(goos, arch, []file{
			{name: filepath.Base(binaryPath), source: binaryPath, mode: 0o755},
			{name: "LICENSES", text: licences, mode: 0o644},
		})
	}
	root := filepath.Join(tmp, "root-"+arch)
	if err := r.stage(root, binaryPath, licences); err != nil {
		return err
	}
	files, err := listFiles(root)
	if err != nil {
		return err
	}
	standalone := withoutClient(files, binaryPath)
	for _, format := range r.formats {
		switch format {
		case "archive":
			err = r.archive(goos, arch, standalone)
		case "image":
			err = r.image(arch, standalone)
		default:
			err = r.linuxPackage(format, arch, files)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// withoutClient replaces the client with the full binary, because people copy that single file out
// of archives and images.
func withoutClient(files []file, binaryPath string) (out []file) {
	for _, f := range files {
		if f.name == "usr/bin/heddle" {
			f.source = binaryPath
		}
		if f.name != "usr/libexec/heddle/heddle" {
			out = append(out, f)
		}
	}
	return out
}

// describe reads the version from git: the commit's tag, or else a Go pseudo-version.
func describe(out string) (r release, err error) {
	git := func(args ...string) string {
		b, e := exec.Command("git", args...).Output()
		if e != nil && err == nil {
			err = fmt.Errorf("git %s: %w", strings.Join(args, " "), e)
		}
		return strings.TrimSpace(string(b))
	}
	r = release{out: out, commit: git("rev-parse", "HEAD")}
	seconds, _ := strconv.ParseInt(git("log", "-1", "--format=%ct"), 10, 64)
	r.time = time.Unix(seconds, 0).UTC()
	if err != nil {
		return r, err
	}
	b, _ := exec.Command("git", "describe", "--tags", "--abbrev=0", "--match=v*").Output()
	tag := strings.TrimSpace(string(b))
	if !semver.IsValid(tag) { // no release yet
		tag = ""
	}
	r.version = tag
	if tag == "" || git("rev-parse", tag+"^{commit}") != r.commit {
		r.version = module.PseudoVersion(semver.Major(tag), tag, r.time, r.commit[:12])
	}
	if git("status", "--porcelain", "--untracked-files=no") != "" {
		r.version += "+dirty"
	}
	return r, err
}

// runCommand runs a command and includes its output in the error if it fails.
func runCommand(env []string, name string, args ...string) error {
	cmd := exec.Command(name, args...)
	cmd.Env = append(os.Environ(), env...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s %s: %w\n%s", name, strings.Join(args, " "), err, out)
	}
	return nil
}
