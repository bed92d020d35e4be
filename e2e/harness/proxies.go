//go:build linux

package harness

import (
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/e2e/lab"
)

// WebProxy is a real reverse proxy, configured as in the guide.
type WebProxy struct {
	Name string
	http.Client
}

// StartWebProxy runs a proxy in the network blue, with the ingress guide's configuration.
func (env Env) StartWebProxy(h *lab.Host, name, language string, args ...string) *WebProxy {
	program, err := exec.LookPath(name)
	if err != nil { // Debian has no Traefik package, so tools/setup.sh installs it there
		program, err = exec.LookPath("/opt/heddle-traefik/bin/" + name)
	}
	if err != nil && os.Getenv("CI") == "" {
		env.T.Skip(err)
	}
	env.Must(err)
	env.Attach(h, name, "blue", "--label", "heddle.proxy="+name)
	file := "/run/proxy." + language
	env.Must(os.WriteFile(h.Path(file), []byte(CodeBlocks(env.T, "ingress.md", language)[0]), 0o600))
	log, err := os.CreateTemp(env.T.TempDir(), name)
	env.Must(err)
	p, err := h.Start(lab.Command{
		Args: InNetns(name, slices.Concat([]string{program}, args, []string{file})), Stdout: log, Stderr: log,
		Env: []string{"XDG_CONFIG_HOME=/run/proxy", "XDG_DATA_HOME=/run/proxy"},
	})
	env.Must(err)
	// Without keep-alives, a detached backend is removed soonest, which is the hardest case.
	transport := &http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (c net.Conn, err error) {
		err = lab.InNetNS(h.Path("/run/netns/"+name), func() (err error) {
			c, err = net.Dial("tcp", "127.0.0.1:80")
			return err
		})
		return c, err
	}}
	env.T.Cleanup(func() {
		_, _, _ = p.Kill(), p.Wait(context.Background()), h.Run(context.Background(), "rm", "-rf", file, "/run/proxy")
		if output, _ := os.ReadFile(log.Name()); env.T.Failed() {
			env.T.Logf("%s: %s", name, output[max(0, len(output)-1500):])
		}
		log.Close()
	})
	return &WebProxy{name, http.Client{Transport: transport, Timeout: 5 * time.Second}}
}

// Request returns the backend that serves a site, or the error or HTTP status.
func (p *WebProxy) Request(site string) string {
	resp, err := p.Get("http://" + site + ".example.com/")
	if err != nil {
		return err.Error()
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		return fmt.Sprint(resp.StatusCode)
	}
	by, _, _ := strings.Cut(string(body), ",")
	return by
}

// AwaitProxyBackends waits until each proxy serves a site from exactly the given backends.
func (env Env) AwaitProxyBackends(proxies []*WebProxy, site string, want ...string) {
	env.T.Helper()
	for _, p := range proxies {
		env.Must(Eventually(env.T.Context(), 30*time.Second, func(context.Context) error {
			got := map[string]bool{}
			for range 8 {
				got[p.Request(site)] = true
			}
			if !slices.Equal(slices.Sorted(maps.Keys(got)), want) {
				return fmt.Errorf("%s serves %s from %v, want %v", p.Name, site, got, want)
			}
			return nil
		}))
	}
}
