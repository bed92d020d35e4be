//go:build linux

package guides

import (
	"fmt"
	"os"
	"regexp"
	"testing"

	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/harness"
)

// The README's Compose file does what the README says. In CI, TestTutorial checks its plan.
//
//heddle:tier release
func TestREADME(t *testing.T) {
	harness.Parallel(t)
	postgres := harness.NeedPostgres(t)
	env := startHTTPSHosts(t, "shop", dockerd.Caddy)
	env.Must(env.Engines[env.Host(3)].ImportPostgres(t.Context(), postgres))
	env.Must(env.Form(t.Context()))
	env.useSudo()
	env.saveREADMEExample()
	t.Log(env.onClient("heddle rollout --strict 2>&1"))

	env.CheckOutput(env.Host(1), "heddle network inspect hello_default --format '{{.Encrypted}}'", "true")
	for _, h := range env.nodes {
		env.AwaitShell(h, "heddle trace "+h.Name()+"/hello-web-1 db --port 5432")
	}
	env.Sh(env.Host(1), "docker stop hello-web-1")
	for _, h := range env.nodes {
		env.AwaitShell(env.client, fmt.Sprintf("curl -fsS -m 5 %s:8080", h.Addr()))
	}
}

// saveREADMEExample replaces the client's Compose file with the README's.
func (env httpsEnv) saveREADMEExample() {
	env.T.Helper()
	readme, err := os.ReadFile("../../../README.md")
	env.Must(err)
	example := regexp.MustCompile("(?s)```yaml\n(.*?)```").FindSubmatch(readme)
	if example == nil {
		env.T.Fatal("the README has no Compose file")
	}
	env.WriteFile(env.client, "/etc/shop/compose.yaml", string(example[1]))
}
