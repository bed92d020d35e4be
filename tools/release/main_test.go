package main

import (
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"
)

// setUpRepo creates a repository with a remote, a passing test suite, and a Makefile that names
// packages after the tag.
func setUpRepo(t *testing.T) {
	t.Helper()
	t.Chdir(t.TempDir())
	for _, v := range []string{"GIT_CONFIG_GLOBAL", "GIT_CONFIG_SYSTEM"} {
		t.Setenv(v, os.DevNull)
	}
	for _, who := range []string{"AUTHOR", "COMMITTER"} {
		t.Setenv("GIT_"+who+"_NAME", "heddle")
		t.Setenv("GIT_"+who+"_EMAIL", "heddle@example.org")
	}
	sh(t, `git init -q --bare ../remote.git || true
		git init -q -b main .
		git remote add origin ../remote.git
		mkdir -p .ci docs e2e/released
		printf '#!/bin/sh\ntest -z "$VERSION$MAKEFLAGS"\n' > .ci/run
		chmod +x .ci/run
		printf 'packages:\n\t@mkdir -p dist; echo "0 heddle_$$(git describe --tags | tr -d v)_linux_amd64.deb" > dist/SHA256SUMS\nvulncheck-dist:\ntest-release:\n' > Makefile
		echo /dist > .gitignore
		printf '# Releases\n\n## v0.2.0\n\nNew ports.\n\n## v0.1.0\n\nThe first one.\n' > docs/releases.md
		echo 'Commit = "none"' > e2e/released/released.go
		git add . && git commit -q -m tree`)
}

func sh(t *testing.T, line string) string {
	t.Helper()
	out, err := exec.Command("sh", "-ec", line).CombinedOutput()
	if err != nil {
		t.Fatalf("%s: %v\n%s", line, err, out)
	}
	return strings.TrimSpace(string(out))
}

func TestReleases(t *testing.T) {
	setUpRepo(t)
	t.Setenv("MAKEFLAGS", " -- VERSION=v0.1.0") // as make sets it
	t.Setenv("VERSION", "v0.1.0")
	if err := release("v0.1.0"); err != nil {
		t.Fatal(err)
	}
	if message := sh(t, "git cat-file -p v0.1.0"); !strings.Contains(message, "The first one.") {
		t.Errorf("unexpected tag message:\n%s", message)
	}
	if published := sh(t, "git ls-remote origin"); published != "" {
		t.Errorf("the release was pushed: %s", published)
	}

	if err := release("v0.2.0"); err == nil || !strings.Contains(err.Error(), "do not upgrade from v0.1.0") {
		t.Errorf("released.go does not name v0.1.0: got %v, want an error that says so", err)
	}
	sh(t, `echo "Commit = \"$(git rev-parse HEAD)\"" > e2e/released/released.go && git commit -qam next`)
	if err := release("v0.2.0"); err != nil {
		t.Error(err)
	}
}

func TestReleaseIsRefused(t *testing.T) {
	for name, tc := range map[string]struct {
		setup   string
		version string
		want    string
	}{
		"version without v":     {"", "0.1.0", "invalid version"},
		"incomplete version":    {"", "v0.1", "invalid version"},
		"older version":         {"git tag v0.2.0", "v0.1.0", "is not newer than v0.2.0"},
		"same version":          {"git tag v0.1.0", "v0.1.0", "is not newer than v0.1.0"},
		"a changed file":        {"echo >> Makefile", "v0.1.0", "uncommitted"},
		"a new file":            {"touch new", "v0.1.0", "uncommitted"},
		"another branch":        {"git switch -qc other", "v0.1.0", `not on "other"`},
		"no release notes":      {"", "v0.3.0", "add the release notes"},
		"failing tests":         {"echo false >> .ci/run && git commit -qam red", "v0.1.0", "suite failed"},
		"failing release tests": {"printf '\tfalse\n' >> Makefile && git commit -qam red", "v0.1.0", "test-release failed"},
		"package build fails":   {"printf 'packages:\n\tfalse\n' >> Makefile && git commit -qam broken", "v0.1.0", "tag was deleted"},
		"a vulnerable binary":   {"printf 'vulncheck-dist:\n\tfalse\n' >> Makefile && git commit -qam old", "v0.1.0", "govulncheck failed"},
		"wrong package version": {"printf 'packages:\n\tmkdir dist; touch dist/SHA256SUMS\n' >> Makefile && git commit -qam other", "v0.1.0", "not v0.1.0"},
	} {
		t.Run(name, func(t *testing.T) {
			setUpRepo(t)
			before := sh(t, tc.setup+"\ngit tag")
			if err := release(tc.version); err == nil || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("got error %v, want one containing %q", err, tc.want)
			}
			if after := sh(t, "git tag"); after != before {
				t.Errorf("tags changed from %q to %q", before, after)
			}
		})
	}
}

func TestPublish(t *testing.T) {
	setUpRepo(t)
	t.Setenv("PATH", sh(t, `mkdir bin; printf '#!/bin/sh\necho "$*" >published\n' >bin/gh; chmod +x bin/gh; echo "$PWD/bin:$PATH"`))
	sh(t, `printf '\n## v0.3.0-rc.1\n\n[a](guide/a.md#b) [b](../README.md) [c](#v020) [d](https://go.dev/doc)\n' >>docs/releases.md`)

	const tree = repository + "/blob/v0.3.0-rc.1"
	for version, want := range map[string]string{
		"v0.2.0":      "--prerelease=false --notes New ports.",
		"v0.3.0-rc.1": "--prerelease=true --notes [a](" + tree + "/docs/guide/a.md#b) [b](" + tree + "/README.md) [c](" + tree + "/docs/releases.md#v020) [d](https://go.dev/doc)",
	} {
		sh(t, "git commit -q --allow-empty -am next; git tag "+version)
		if err := errors.Join(build(version), publish(version)); err != nil {
			t.Fatal(err)
		}
		if got, want := sh(t, "cat published; rm published"), "release create "+version+" --verify-tag "+want+" dist/SHA256SUMS"; got != want {
			t.Errorf("got gh %s\nwant gh %s", got, want)
		}
	}

	for version, want := range map[string]string{"v0.1.0": "are not v0.1.0", "v0.4.0": "add the release notes"} {
		for _, step := range []func(string) error{build, publish} {
			if err := step(version); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%s: got error %v, want one containing %q", version, err, want)
			}
		}
	}
	sh(t, "test ! -e published")
}
