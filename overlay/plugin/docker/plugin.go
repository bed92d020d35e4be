package docker

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"io/fs"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/heddle-net/heddle/internal/httpjson"
	"github.com/heddle-net/heddle/overlay"
)

// Registry finds Docker plugins by their socket and spec files. Copies share the record of plugins
// that have timed out.
type Registry struct {
	sockets string   // directory of NAME.sock
	specs   []string // directories of NAME.spec and NAME.json, which contain a plugin's address
	breaker *circuitBreaker
}

// NewRegistry returns a registry that searches a directory of sockets and directories of spec
// files.
func NewRegistry(sockets string, specs ...string) Registry {
	return Registry{sockets, specs, &circuitBreaker{since: map[string]time.Time{}}}
}

// DefaultRegistry returns a registry that searches the same directories as Docker.
func DefaultRegistry() Registry {
	return NewRegistry("/run/docker/plugins", "/etc/docker/plugins", "/usr/lib/docker/plugins")
}

// Plugin is a client of a third-party network or IPAM driver. It calls the driver as the Docker
// engine would.
type Plugin struct {
	Name    string
	url     string
	http    *http.Client
	breaker *circuitBreaker
	// ca is the CA file that verifies the plugin's certificate, or "" for the system CAs.
	ca           string
	capabilities Capabilities // IPAM drivers only

	timeout time.Duration // per call
}

// Find finds and activates a plugin that implements a protocol: "NetworkDriver" or "IpamDriver".
func (p Registry) Find(ctx context.Context, name, protocol string) (*Plugin, error) {
	plugin, err := p.lookup(name)
	if err != nil {
		return nil, err
	}
	plugin.breaker = p.breaker
	ctx, cancel := context.WithTimeout(ctx, activateTimeout)
	defer cancel()
	var manifest struct{ Implements []string }
	if err := plugin.call(ctx, "Plugin.Activate", nil, &manifest); err != nil {
		return nil, err
	}
	if !slices.Contains(manifest.Implements, protocol) {
		return nil, overlay.Errorf(overlay.Unsupported,
			"plugin %s does not implement %s, only %s; use another plugin", name, protocol,
			strings.Join(manifest.Implements, " and "))
	}
	if protocol == "IpamDriver" { // older drivers do not implement GetCapabilities
		if err := plugin.call(ctx, "IpamDriver.GetCapabilities", nil, &plugin.capabilities); overlay.KindOf(
			err,
		) == overlay.Unavailable {
			return nil, err
		}
	}
	return plugin, nil
}

// lookup finds a plugin by its socket or spec file.
func (p Registry) lookup(name string) (*Plugin, error) {
	for _, file := range []string{name + ".sock", filepath.Join(name, name+".sock")} {
		path := filepath.Join(p.sockets, file)
		if i, err := os.Stat(path); err == nil && i.Mode()&fs.ModeSocket != 0 {
			return newPlugin(name, "unix://"+path, nil)
		}
	}
	for _, dir := range p.specs {
		for _, file := range []string{name, filepath.Join(name, name)} {
			if b, err := os.ReadFile(filepath.Join(dir, file+".spec")); err == nil {
				return newPlugin(name, strings.TrimSpace(string(b)), nil)
			}
			if b, err := os.ReadFile(filepath.Join(dir, file+".json")); err == nil {
				return pluginFromJSON(name, filepath.Join(dir, file+".json"), b)
			}
		}
	}
	// Managed plugins have their sockets in directories named after their IDs.
	managed, _ := filepath.Glob(filepath.Join(p.sockets, "*", name+".sock"))
	switch len(managed) {
	case 0:
		return nil, overlay.Errorf(overlay.NotFound,
			"driver %q not found: it is not built in (overlay, bridge, macvlan, ipvlan, host, none), and there is no such Docker plugin in %s or %s; start the plugin, or use another driver", name,
			p.sockets, strings.Join(p.specs, " or "))
	case 1:
		return newPlugin(name, "unix://"+managed[0], nil)
	}
	return nil, overlay.Errorf(overlay.Invalid,
		"%d managed Docker plugins have a socket named %s.sock (%s); disable all but one with `docker plugin disable`", len(managed), name,
		strings.Join(managed, ", "))
}

// pluginFromJSON returns the plugin that a JSON spec file describes.
func pluginFromJSON(name, file string, b []byte) (*Plugin, error) {
	var d struct {
		Addr      string
		TLSConfig struct {
			InsecureSkipVerify        bool
			CAFile, CertFile, KeyFile string
		}
	}
	if err := json.Unmarshal(b, &d); err != nil {
		return nil, overlay.Errorf(overlay.Invalid, "invalid spec file %s for plugin %s: %w",
			file, name, err)
	}
	if !strings.HasPrefix(d.Addr, "https://") {
		return newPlugin(name, d.Addr, nil)
	}
	c := &tls.Config{
		InsecureSkipVerify: d.TLSConfig.InsecureSkipVerify,
	} //nolint:gosec // the operator configured it
	if f := d.TLSConfig.CAFile; f != "" {
		pem, err := os.ReadFile(f)
		if c.RootCAs = x509.NewCertPool(); err != nil || !c.RootCAs.AppendCertsFromPEM(pem) {
			return nil, overlay.Errorf(overlay.Invalid,
				"invalid CAFile in %s: no certificate found in %s (%v)", file, f, err)
		}
	}
	if d.TLSConfig.CertFile != "" {
		pair, err := tls.LoadX509KeyPair(d.TLSConfig.CertFile, d.TLSConfig.KeyFile)
		if err != nil {
			return nil, overlay.Errorf(overlay.Invalid,
				"failed to load the client certificate named in %s: %w", file, err)
		}
		c.Certificates = []tls.Certificate{pair}
	}
	p, err := newPlugin(name, d.Addr, c)
	if err == nil {
		p.ca = d.TLSConfig.CAFile
	}
	return p, err
}

func newPlugin(name, addr string, c *tls.Config) (*Plugin, error) {
	u, err := url.Parse(addr)
	if err != nil || !slices.Contains([]string{"unix", "tcp", "http", "https"}, u.Scheme) {
		return nil, overlay.Errorf(overlay.Invalid,
			"plugin %s has invalid address %.60q; use unix:///path or tcp://host:port", name,
			addr)
	}
	t := &http.Transport{DisableKeepAlives: true, TLSClientConfig: c}
	p := &Plugin{
		Name: name, url: "http://" + u.Host, http: &http.Client{Transport: t}, timeout: callTimeout,
	}
	switch u.Scheme {
	case "https":
		p.url = "https://" + u.Host
	case "unix":
		p.url = "http://plugin"
		t.DialContext = httpjson.Unix(u.Path)
	}
	return p, nil
}
