// Command release has the steps of a release, each with a version as its argument:
//
//   - tag checks that the current tree can be released, runs the full test suite, tags the commit and
//     builds the release files. It publishes nothing, but prints the command to do so.
//   - build writes and scans the files of a tag that is checked out.
//   - publish uploads them to GitHub.
package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"

	"golang.org/x/mod/semver"
)

// Paths relative to the repository root.
const (
	pageFile     = "docs/releases.md"         // release notes, one section per version
	releasedFile = "e2e/released/released.go" // the commit that the tests upgrade from
	suite        = ".ci/run"                  // the full test suite
	sumsFile     = "dist/SHA256SUMS"          // the files that were built
)

func main() {
	steps := map[string]func(version string) error{"tag": release, "build": build, "publish": publish}
	if len(os.Args) != 3 || steps[os.Args[1]] == nil {
		fmt.Fprintln(os.Stderr, "release: missing step or version; usage: make release|release-files|publish VERSION=v0.1.0")
		os.Exit(2)
	}
	if err := steps[os.Args[1]](os.Args[2]); err != nil {
		fmt.Fprintf(os.Stderr, "release: %v\n", err)
		os.Exit(1)
	}
}

func release(version string) error {
	notes, err := check(version)
	if err != nil {
		return fmt.Errorf("%w; nothing was tagged", err)
	}
	if err := runVerbose(suite); err != nil {
		return fmt.Errorf("the test suite failed, so nothing was tagged: %w", err)
	}
	if err := runVerbose("make", "test-release"); err != nil {
		return fmt.Errorf("make test-release failed, so nothing was tagged: %w", err)
	}

	if _, err := git("tag", "-a", version, "-m", "heddle "+version+"\n\n"+notes); err != nil {
		return err
	}
	if err := build(version); err != nil {
		_, e := git("tag", "-d", version)
		return errors.Join(fmt.Errorf("%w; the tag was deleted", err), e)
	}
	fmt.Printf(`%s is tagged, and its files are in dist. To have GitHub's release workflow publish it, run:
  git push origin main %[1]s
Then write its commit and feature level into %s, so that the tests upgrade from it.
`, version, releasedFile)
	return nil
}

// check verifies that version can be released and returns its release notes.
func check(version string) (notes string, err error) {
	if semver.Canonical(version) != version {
		return "", fmt.Errorf("invalid version %q; use a semantic version such as v0.1.0 or v1.2.3-rc.1",
			version)
	}
	last, err := lastTag()
	if err != nil {
		return "", err
	}
	if last != "" && semver.Compare(version, last) <= 0 {
		return "", fmt.Errorf("%s is not newer than %s, the last release", version, last)
	}
	if branch, err := git("branch", "--show-current"); err != nil || branch != "main" {
		return "", errors.Join(fmt.Errorf("releases must be made on main, not on %q", branch),
			err)
	}
	if changed, err := git("status", "--porcelain"); err != nil || changed != "" {
		return "", errors.Join(fmt.Errorf("there are uncommitted changes:\n%s", changed), err)
	}
	if err := checkUpgradeBase(last); err != nil {
		return "", err
	}
	return readNotes(version)
}

// lastTag returns the highest tagged version, or "".
func lastTag() (last string, err error) {
	tags, err := git("tag", "--list", "v*")
	for tag := range strings.FieldsSeq(tags) {
		if semver.IsValid(tag) && (last == "" || semver.Compare(tag, last) > 0) {
			last = tag
		}
	}
	return last, err
}

var commit = regexp.MustCompile(`Commit *= "([0-9a-f]{40})"`)

// checkUpgradeBase checks that the upgrade tests start from the last release.
func checkUpgradeBase(last string) error {
	if last == "" {
		return nil
	}
	want, err := git("rev-parse", last+"^{commit}")
	if err != nil {
		return err
	}
	text, err := os.ReadFile(releasedFile)
	if err != nil {
		return err
	}
	if m := commit.FindSubmatch(text); m == nil || string(m[1]) != want {
		return fmt.Errorf("the tests do not upgrade from %s, the last release; write its commit, %s, into %s", last, want, releasedFile)
	}
	return nil
}

// section returns the text under a second-level Markdown heading.
func section(page, heading string) string {
	_, text, _ := strings.Cut("\n"+page, "\n## "+heading+"\n")
	text, _, _ = strings.Cut(text, "\n## ")
	return strings.TrimSpace(text)
}

// build writes the files of the release, and scans them.
func build(version string) error {
	if _, err := readNotes(version); err != nil {
		return err
	}
	if err := runVerbose("make", "packages"); err != nil {
		return fmt.Errorf("failed to build the packages: %w", err)
	}
	if err := checkFiles(version); err != nil {
		return err
	}
	if err := runVerbose("make", "vulncheck-dist"); err != nil {
		return fmt.Errorf("govulncheck failed on the binaries; see its output above: %w", err)
	}
	return nil
}

// checkFiles checks that dist was built from the unchanged commit of a tag.
func checkFiles(version string) error {
	sums, err := os.ReadFile(sumsFile)
	if err != nil {
		return err
	}
	name := "heddle_" + strings.TrimPrefix(version, "v") + "_linux_"
	if !strings.Contains(string(sums), name) {
		return fmt.Errorf("the built packages are not %s; check out that tag, without changes, and run `make release-files VERSION=%[1]s`:\n%s", version, sums)
	}
	return nil
}

// runVerbose runs a program with its output on the terminal. It removes make's variables from the
// environment, so that VERSION does not reach a nested make.
func runVerbose(name string, args ...string) error {
	cmd := exec.Command(name, args...)
	for _, v := range os.Environ() {
		switch name, _, _ := strings.Cut(v, "="); name {
		case "MAKEFLAGS", "MAKEOVERRIDES", "MAKELEVEL", "MFLAGS", "VERSION":
		default:
			cmd.Env = append(cmd.Env, v)
		}
	}
	cmd.Env = append(cmd.Env, "CI=true") // a skipped test is a failure
	cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
	return cmd.Run()
}

func git(args ...string) (string, error) {
	out, err := exec.Command("git", args...).Output()
	if e, ok := errors.AsType[*exec.ExitError](err); ok {
		err = fmt.Errorf("git %s: %s", args[0], strings.TrimSpace(string(e.Stderr)))
	}
	return strings.TrimSpace(string(out)), err
}
