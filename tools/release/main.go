// Command release makes a release of the tree that it is called in: it checks that there can be one,
// runs the whole suite, tags the commit and builds the files. It publishes nothing: what does so is
// printed.
package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"

	"golang.org/x/mod/semver"
)

// What a release is made from, in the tree.
const (
	pageFile     = "docs/releases.md"         // what users must know of each release, under its version
	releasedFile = "e2e/released/released.go" // the commit that the tests upgrade from
	suite        = ".ci/run"                  // what a change must pass
	notesFile    = "dist/NOTES.md"            // the release's part of the page
	sumsFile     = "dist/SHA256SUMS"          // the files that were built
)

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "release: say the version: make release VERSION=v0.1.0")
		os.Exit(2)
	}
	if err := release(os.Args[1]); err != nil {
		fmt.Fprintf(os.Stderr, "release: %v\n", err)
		os.Exit(1)
	}
}

func release(version string) error {
	notes, err := check(version)
	if err != nil {
		return fmt.Errorf("%w; nothing is tagged", err)
	}
	if err := show(suite); err != nil {
		return fmt.Errorf("the suite fails, and nothing is tagged: %w", err)
	}
	if _, err := git("tag", "-a", version, "-m", "heddle "+version+"\n\n"+notes); err != nil {
		return err
	}
	if err := build(version, notes); err != nil {
		_, e := git("tag", "-d", version)
		return errors.Join(fmt.Errorf("%w; the tag is taken back", err), e)
	}
	fmt.Printf(`%s is tagged, and its files are in dist. To publish it, type:
  git push origin main %[1]s
  gh release create %[1]s --verify-tag --notes-file %s $(ls -d dist/* | grep -v %[2]s)
Then have the tests upgrade from it: its commit and feature level go into %s.
`, version, notesFile, releasedFile)
	return nil
}

// check returns what users must know of the release, or why there can't be one.
func check(version string) (notes string, err error) {
	if semver.Canonical(version) != version {
		return "", fmt.Errorf("%q is no version, as v0.1.0 or v1.2.3-rc.1 is (https://semver.org)",
			version)
	}
	last, err := lastTag()
	if err != nil {
		return "", err
	}
	if last != "" && semver.Compare(version, last) <= 0 {
		return "", fmt.Errorf("%s does not come after %s, the last release", version, last)
	}
	if branch, err := git("branch", "--show-current"); err != nil || branch != "main" {
		return "", errors.Join(fmt.Errorf("releases are made on main, and this is %q", branch),
			err)
	}
	if changed, err := git("status", "--porcelain"); err != nil || changed != "" {
		return "", errors.Join(fmt.Errorf("there are changes without a commit:\n%s", changed), err)
	}
	if err := upgradesFrom(last); err != nil {
		return "", err
	}
	page, err := os.ReadFile(pageFile)
	if err != nil {
		return "", err
	}
	if notes = section(string(page), version); notes == "" {
		return "", fmt.Errorf("%s has nothing under \"## %s\": write there what users must know",
			pageFile, version)
	}
	return notes, nil
}

// lastTag is the highest version that has a tag, or "".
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

// upgradesFrom refuses a tree whose tests upgrade from anything but the last release.
func upgradesFrom(last string) error {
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

// section is the text of a page under a heading of the second order.
func section(page, heading string) string {
	_, text, _ := strings.Cut("\n"+page, "\n## "+heading+"\n")
	text, _, _ = strings.Cut(text, "\n## ")
	return strings.TrimSpace(text)
}

// build writes the files of the release.
func build(version, notes string) error {
	if err := show("make", "packages"); err != nil {
		return fmt.Errorf("the packages can't be built: %w", err)
	}
	sums, err := os.ReadFile(sumsFile)
	if err != nil {
		return err
	}
	name := "heddle_" + strings.TrimPrefix(version, "v") + "_linux_"
	if !strings.Contains(string(sums), name) {
		return fmt.Errorf("what was built is not %s:\n%s", version, sums)
	}
	return os.WriteFile(filepath.FromSlash(notesFile), []byte(notes+"\n"), 0o644)
}

// show runs a program whose output is for who makes the release. VERSION= of the command line that
// started this is none of its business.
func show(name string, args ...string) error {
	cmd := exec.Command(name, args...)
	for _, v := range os.Environ() {
		switch name, _, _ := strings.Cut(v, "="); name {
		case "MAKEFLAGS", "MAKEOVERRIDES", "MAKELEVEL", "MFLAGS", "VERSION":
		default:
			cmd.Env = append(cmd.Env, v)
		}
	}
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
