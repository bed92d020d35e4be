package main

import (
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"golang.org/x/mod/semver"
)

const repository = "https://github.com/heddle-net/heddle"

// publish creates the GitHub release of a pushed tag from the files in dist.
func publish(version string) error {
	notes, err := readNotes(version)
	if err != nil {
		return err
	}
	if err := checkFiles(version); err != nil {
		return err
	}
	files, err := filepath.Glob("dist/*")
	if err != nil {
		return err
	}

	isPrerelease := semver.Prerelease(version) != "" // which never becomes the latest release
	args := []string{"release", "create", version, "--verify-tag", fmt.Sprintf("--prerelease=%t", isPrerelease), "--notes", notes}
	if err := runVerbose("gh", append(args, files...)...); err != nil {
		return fmt.Errorf("`gh release create %s` failed; delete any draft that it left, and try again: %w", version, err)
	}
	return nil
}

// readNotes returns a version's release notes, for use outside the manual.
func readNotes(version string) (string, error) {
	page, err := os.ReadFile(pageFile)
	if err != nil {
		return "", err
	}
	notes := section(string(page), version)
	if notes == "" {
		return "", fmt.Errorf("%s has no section \"## %s\"; add the release notes there", pageFile, version)
	}
	return withAbsoluteLinks(notes, version), nil
}

var linkTarget = regexp.MustCompile(`\]\([^()\s]+\)`)

// withAbsoluteLinks points relative links at the manual of that version, because a release's page has another address.
func withAbsoluteLinks(notes, version string) string {
	page, _ := url.Parse(repository + "/blob/" + url.PathEscape(version) + "/" + pageFile) // it is escaped
	return linkTarget.ReplaceAllStringFunc(notes, func(link string) string {
		target, err := page.Parse(strings.Trim(link, "]()"))
		if err != nil {
			return link
		}
		return "](" + target.String() + ")"
	})
}
