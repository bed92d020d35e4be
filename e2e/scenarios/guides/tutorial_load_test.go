//go:build linux

package guides

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/heddle-net/heddle/e2e/dockerd"
	"github.com/heddle-net/heddle/e2e/lab"
)

const tutorialRollout = "heddle rollout web proxy"

// The tutorial's site loses none of 200 POST requests a second, whatever becomes of a deployment. That
// load leaves no room for a parallel test.
//
//heddle:tier release
func TestTutorialUnderLoad(t *testing.T) {
	t.Run("with keep-alive", func(t *testing.T) { deployUnderLoad(t, true) })
	t.Run("without keep-alive", func(t *testing.T) { deployUnderLoad(t, false) })
}

func deployUnderLoad(t *testing.T, keepAlive bool) {
	env := startHTTPSHosts(t, "shop", dockerd.Caddy)
	if !keepAlive { // two cores cannot run wireguard-go beside this many TLS handshakes
		env.edit("compose.yaml", "default: {labels:", `default: {driver_opts: {encrypted: "false"}, labels:`)
		env.edit("compose.yaml", "enable_ipv6: true", `enable_ipv6: true, driver_opts: {encrypted: "false"}`)
	}
	env.Must(env.Form(t.Context()))
	env.onClient(tutorialRollout + " && " + applyOnN1)
	const rate = 200
	load, start := env.startVisitors(rate, keepAlive), time.Now()
	checkVersion := func(version int) {
		t.Helper()
		awaitShopReplicas(env.Env, load, env.nodes)
		env.checkSite(version, env.nodes...)
	}

	t.Log("a good version")
	env.edit("compose.yaml", "version 1", "version 2")
	env.onClient(tutorialRollout)
	checkVersion(2)

	t.Log("broken versions")
	env.rollOutBroken("return 200", "return 500")
	env.rollOutBroken("heddle.tags: web", "heddle.tags: www")
	checkVersion(2)

	t.Log("an interrupted rollout")
	env.edit("compose.yaml", "version 2", "version 3")
	env.killRolloutAt(env.Host(2))

	t.Log("a rollback, and new proxies")
	proxy := shopContainers(env.Env, env.Host(3), "proxy")
	env.edit("compose.yaml", "version 3", "version 1")
	env.edit("Caddyfile", "reverse_proxy web:80", "header -Via\n\treverse_proxy web:80")
	env.onClient(tutorialRollout + " --drain-timeout 1s") // the keep-alive clients stay until the stop signal
	checkVersion(1)
	if strings.Contains(shopContainers(env.Env, env.Host(3), "proxy"), proxy) {
		t.Error("the proxy was not replaced")
	}
	env.checkIssued(3)
	lasted := time.Since(start)
	load.Stop("ok")
	if got := float64(len(load.Clients[0].Lines())) / lasted.Seconds(); got < 0.9*rate {
		t.Errorf("the site got %.0f requests a second for %v, want about %d; the test needs an otherwise idle machine", got, lasted, rate)
	}

	t.Log("the loss of the floating IP's host")
	env.useFloatingIP()
	env.awaitCertificates(1) // its host prefers its own proxy
	restore := env.loseHost(env.HostNamed(env.Heddle(env.Host(1), "address", "ls", "--format", "{{.Node}}")), shopServices...)
	env.awaitCertificates(1)
	restore()
}

// rollOutBroken checks that a change to the Compose file fails and leaves the old container, and undoes it.
func (env httpsEnv) rollOutBroken(good, bad string) {
	env.T.Helper()
	before := shopContainers(env.Env, env.Host(1), "web")
	env.edit("compose.yaml", good, bad)
	err := env.client.Run(env.T.Context(), "sh", "-c", inShop+tutorialRollout)
	env.T.Log(err)
	if exit, ok := errors.AsType[*lab.ExitError](err); !ok || exit.Code != 1 {
		env.T.Errorf("with %q, the rollout did not exit with 1", bad)
	}
	if after := shopContainers(env.Env, env.Host(1), "web"); after != before {
		env.T.Errorf("with %q, the rollout left the containers %q, want %q", bad, after, before)
	}
	env.edit("compose.yaml", bad, good)
}

// killRolloutAt starts a rollout, and kills it once it has started a web container on h.
func (env httpsEnv) killRolloutAt(h *lab.Host) {
	env.T.Helper()
	rollout, err := env.client.Start(lab.Command{Args: []string{"sh", "-c", inShop + "exec " + tutorialRollout}})
	env.Must(err)
	env.WaitFor(2*time.Minute, "a second web container runs on "+h.Name(), func(ctx context.Context) error {
		var running []struct{}
		if err := env.Engines[h].Get(ctx, "/containers/json", &running); err != nil || len(running) < 3 { // with the proxy
			return fmt.Errorf("%d containers run: %v", len(running), err)
		}
		return nil
	})
	env.Must(rollout.Kill())
	if rollout.Wait(env.T.Context()) == nil {
		env.T.Fatal("the rollout had already finished")
	}
}
