//go:build linux

package guides

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/heddle-net/heddle/e2e/lab"
	"github.com/heddle-net/heddle/e2e/vm"
)

const rehearsedTag = "v1.999.0"

// tagScript commits the checkout with release notes, and tags it.
const tagScript = `printf '\n## %s\n\nRead the [upgrade guide](guide/upgrading.md).\n' ` + rehearsedTag + ` >>docs/releases.md
export GIT_CONFIG_GLOBAL=/dev/null
git config user.name heddle && git config user.email heddle@example.org &&
git add -A && git commit -qm 'docs: add the release notes' && git tag -a -m heddle ` + rehearsedTag

// ghScript stands in for GitHub's CLI. It copies a release's files to the directory that is served.
const ghScript = `#!/bin/sh -e
for word; do
	case $word in
	dist/*) cp "$word" "$PUBLISHED" ;;
	*) echo "$word" ;;
	esac
done`

// advisory affects all versions of a module: some symbols of a package, or all of them.
type advisory struct {
	id, module, pkg string
	symbols         []string
}

var (
	// unusedPackage is like GO-2026-5932, which has no fix.
	unusedPackage  = advisory{"GO-9999-0001", "golang.org/x/crypto", "golang.org/x/crypto/openpgp", nil}
	unusedFunction = advisory{"GO-9999-0002", "stdlib", "net/http", []string{"NewFileTransport"}}
	// Only the daemon has it, so the client's binary passes.
	calledFunction = advisory{"GO-9999-0003", "github.com/hashicorp/raft", "github.com/hashicorp/raft", []string{"NewRaft"}}
)

// rehearsedRelease is a release that the client serves in place of GitHub.
type rehearsedRelease struct{ dir, url string }

// rehearseRelease tags the checkout, and runs the commands of the release workflow for the hosts' package.
func (env freshEnv) rehearseRelease() rehearsedRelease {
	env.T.Helper()
	env.Must(runLocally("cd ../../..; go list -C tools -deps ./release golang.org/x/vuln/cmd/govulncheck")) // downloads them
	tools, published := env.T.TempDir(), env.T.TempDir()
	env.Must(os.WriteFile(tools+"/gh", []byte(ghScript), 0o755))
	env.inCheckout(tagScript, 0)

	env.inCheckout(fmt.Sprintf("set -e; export GITHUB_REF_NAME=%s PLATFORMS=linux/amd64 FORMATS=deb PATH=%s:$PATH PUBLISHED=%s %s\n%s",
		rehearsedTag, tools, published, env.advisories(unusedPackage, unusedFunction), env.releaseWorkflow()), 0,
		"deb/usr/bin/heddle:", "deb/usr/libexec/heddle/heddle:", "1 vulnerability in packages you import and 1",
		"/blob/"+rehearsedTag+"/docs/guide/upgrading.md")
	env.inCheckout("make vulncheck-dist "+env.advisories(calledFunction), makeFailed, calledFunction.id, "raft.NewRaft")

	return rehearsedRelease{published, env.serveFromClient(published)}
}

// releaseWorkflow returns the commands of release.yml, which may only call make.
func (env freshEnv) releaseWorkflow() (script string) {
	workflow, err := os.ReadFile(env.checkout + "/.github/workflows/release.yml")
	env.Must(err)
	for _, step := range regexp.MustCompile(`\brun: (.*\n)`).FindAllStringSubmatch(string(workflow), -1) {
		if !strings.HasPrefix(step[1], "make ") {
			env.T.Fatalf("release.yml runs %q; move that into a make target", step[1])
		}
		script += step[1]
	}
	return script
}

// advisories writes a database, and returns the variable that selects it.
func (env freshEnv) advisories(list ...advisory) string {
	const entry = `{"id": %q, "modified": "2026-01-01T00:00:00Z", "summary": "A test", "database_specific": {}, "affected": [{
		"package": {"ecosystem": "Go", "name": %q}, "ranges": [{"type": "SEMVER", "events": [{"introduced": "0"}]}],
		"ecosystem_specific": {"imports": [{"path": %q, "symbols": %s}]}}]}`
	dir := env.T.TempDir()
	for _, a := range list {
		symbols, err := json.Marshal(a.symbols)
		env.Must(err)
		env.Must(os.WriteFile(filepath.Join(dir, a.id+".json"), fmt.Appendf(nil, entry, a.id, a.module, a.pkg, symbols), 0o644))
	}
	return "VULNFLAGS=-db=file://" + dir
}

func (env freshEnv) serveFromClient(dir string) (url string) {
	var listener net.Listener
	env.Must(lab.InNetNS(env.client.Path("/proc/1/ns/net"), func() (err error) {
		listener, err = net.Listen("tcp", net.JoinHostPort(env.client.Addr().String(), "0"))
		return err
	}))
	server := &http.Server{Handler: http.FileServer(http.Dir(dir))}
	go func() { _ = server.Serve(listener) }()
	env.T.Cleanup(func() { server.Close() })
	return "http://" + listener.Addr().String()
}

// installRelease runs the command in the header of install.sh.
func (env freshEnv) installRelease(h *vm.Host, r rehearsedRelease) {
	env.T.Helper()
	env.onServer(h, `curl -fsSL "$1/install.sh" | HEDDLE_RELEASES=$1 sh; systemctl is-active heddle`, r.url)
}

// checkRunsRelease checks that each host has the published package's programs, and runs its daemon.
func (env freshEnv) checkRunsRelease(r rehearsedRelease) {
	env.T.Helper()
	const sums = "sha256sum usr/bin/heddle usr/libexec/heddle/heddle"
	want := env.Stdout(env.client, fmt.Sprintf("dpkg-deb -x %s/*.deb %s && cd %[2]s && %s", r.dir, env.T.TempDir(), sums)) + "\n" + rehearsedTag
	for i, got := range env.onEachServer("cd /; " + sums + "; heddle status --format '{{.Version}}'") {
		if got != want {
			env.T.Errorf("%s has\n%s\nbut the release is\n%s", env.servers[i].Name(), got, want)
		}
	}
}
