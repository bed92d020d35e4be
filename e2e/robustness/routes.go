//go:build linux

package robustness

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"slices"

	"github.com/heddle-net/heddle/e2e/cluster"
	"github.com/heddle-net/heddle/e2e/robustness/model"
)

const routesURL = "http://127.0.0.12:5382/traefik"

// routeLabels give a service a Traefik service of the same name.
func routeLabels(service string) []string {
	return []string{
		"traefik.enable=true",
		fmt.Sprintf("traefik.http.routers.%s.rule=Host(`%[1]s.example.com`)", service),
		fmt.Sprintf("traefik.http.services.%s.loadbalancer.server.port=80", service),
	}
}

// traefikConfig is a part of what Traefik polls.
type traefikConfig struct {
	HTTP struct {
		Services map[string]struct {
			LoadBalancer struct{ Servers []struct{ URL string } }
		}
	}
}

// checkRoutes requires each proxy on an informed node to get routes to the backends that the model chooses.
func (r *run) checkRoutes() {
	for _, name := range r.state.Running() {
		w := r.state.Workloads[name]
		if w.ProxyIn == "" || len(w.Endpoints) > 1 || !r.state.Informed(w.Host) {
			continue
		}
		if err := cluster.Eventually(r.bed.ctx, settleTimeout, func(ctx context.Context) error {
			config, err := r.directory.stations[name].fetchRoutes(ctx)
			if err != nil {
				return err
			}
			return r.compareRoutes(config, w.ProxyIn)
		}); err != nil {
			r.report(routes, "the routes of %s: %v", name, err)
			return
		}
	}
}

func (s *station) fetchRoutes(ctx context.Context) (config traefikConfig, err error) {
	dial := func(_ context.Context, network, addr string) (conn net.Conn, err error) {
		err = s.enter(func() (err error) {
			conn, err = net.Dial(network, addr)
			return err
		})
		return conn, err
	}
	client := http.Client{Timeout: patience, Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, routesURL, nil)
	if err != nil {
		return config, err
	}
	resp, err := client.Do(req)
	if err != nil {
		return config, err
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusOK {
		return config, fmt.Errorf("%s responded with %s", routesURL, resp.Status)
	}
	err = json.NewDecoder(resp.Body).Decode(&config)
	return config, err
}

func (r *run) compareRoutes(config traefikConfig, network string) error {
	for name := range config.HTTP.Services {
		if !slices.Contains(r.state.Services[name].Networks, network) {
			return fmt.Errorf("they have the service %s, which is not in %s", name, network)
		}
	}

	for name, s := range r.state.Services {
		if !slices.Contains(s.Networks, network) {
			continue
		}
		want := r.state.Choice(name, network)
		var got []string
		for _, server := range config.HTTP.Services[name].LoadBalancer.Servers {
			got = append(got, r.backendAt(server.URL, network, want))
		}
		if !want.Admits(got) {
			return fmt.Errorf("%s has the servers %v, want %+v", name, got, want)
		}
	}
	return nil
}

// backendAt returns the name of a server, or else its URL. The directory has only running workloads,
// so an unknown address may be that of any chosen backend without power.
func (r *run) backendAt(url, network string, choice model.Choice) string {
	for m, addr := range r.directory.addrs {
		if url == fmt.Sprintf("http://%s:80", addr) {
			return m.name
		}
	}
	for _, name := range choice.May {
		if !r.directory.addrs[member{name, network}].IsValid() {
			return name
		}
	}
	return url
}
