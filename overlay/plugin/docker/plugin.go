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

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/httpjson"
)

// Registry finds Docker plugins by their socket and spec files. Copies share the record of plugins
// that have timed out.
type Registry struct {
	socketDir string   // directory of NAME.sock
	specDirs  []string // directories of NAME.spec and NAME.json, which contain a plugin's address
	breaker   *circuitBreaker
}

// NewRegistry returns a registry that searches a directory of sockets and directories of spec
// files.
func NewRegistry(socketDir string, specDirs ...string) Registry {
	return Registry{
		socketDir: socketDir,
		specDirs:  specDirs,
		breaker:   &circuitBreaker{timedOutAt: map[string]time.Time{}},
	}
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
	// caFile verifies the plugin's certificate. If it is empty, the system CAs do.
	caFile       string
	capabilities Capabilities // IPAM drivers only

	timeout time.Duration // per call
}

// Find finds and activates a plugin that implements a protocol: "NetworkDriver" or "IpamDriver".
func (r Registry) Find(ctx context.Context, name, protocol string) (*Plugin, error) {
	plugin, err := r.lookup(name)
	if err != nil {
		return nil, err
	}
	plugin.breaker = r.breaker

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

	if protocol == "IpamDriver" {
		// Older drivers do not implement GetCapabilities, so a rejection is not an error.
		err := plugin.call(ctx, "IpamDriver.GetCapabilities", nil, &plugin.capabilities)
		if overlay.KindOf(err) == overlay.Unavailable {
			return nil, err
		}
	}
	return plugin, nil
}

// lookup finds a plugin by its socket or spec file.
func (r Registry) lookup(name string) (*Plugin, error) {
	for _, file := range []string{name + ".sock", filepath.Join(name, name+".sock")} {
		path := filepath.Join(r.socketDir, file)
		if info, err := os.Stat(path); err == nil && info.Mode()&fs.ModeSocket != 0 {
			return newPlugin(name, "unix://"+path, nil)
		}
	}

	for _, dir := range r.specDirs {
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
	managed, _ := filepath.Glob(filepath.Join(r.socketDir, "*", name+".sock"))
	switch len(managed) {
	case 0:
		return nil, overlay.Errorf(overlay.NotFound,
			"driver %q not found: it is not built in (overlay, bridge, macvlan, ipvlan, host, none), and there is no such Docker plugin in %s or %s; start the plugin, or use another driver",
			name, r.socketDir, strings.Join(r.specDirs, " or "))
	case 1:
		return newPlugin(name, "unix://"+managed[0], nil)
	}
	return nil, overlay.Errorf(overlay.Invalid,
		"%d managed Docker plugins have a socket named %s.sock (%s); disable all but one with `docker plugin disable`",
		len(managed), name, strings.Join(managed, ", "))
}

// pluginFromJSON returns the plugin that a JSON spec file describes.
func pluginFromJSON(name, file string, b []byte) (*Plugin, error) {
	var spec struct {
		Addr      string
		TLSConfig tlsSpec
	}
	if err := json.Unmarshal(b, &spec); err != nil {
		return nil, overlay.Errorf(overlay.Invalid, "invalid spec file %s for plugin %s: %w", file, name, err)
	}
	if !strings.HasPrefix(spec.Addr, "https://") {
		return newPlugin(name, spec.Addr, nil)
	}

	tlsConfig, err := spec.TLSConfig.load(file)
	if err != nil {
		return nil, err
	}
	p, err := newPlugin(name, spec.Addr, tlsConfig)
	if err != nil {
		return nil, err
	}
	p.caFile = spec.TLSConfig.CAFile
	return p, nil
}

// tlsSpec holds the TLS settings in a JSON spec file.
type tlsSpec struct {
	InsecureSkipVerify        bool
	CAFile, CertFile, KeyFile string
}

// load reads the certificates and the key. Errors name specFile.
func (s tlsSpec) load(specFile string) (*tls.Config, error) {
	config := &tls.Config{
		InsecureSkipVerify: s.InsecureSkipVerify, //nolint:gosec // the operator configured it
	}

	if s.CAFile != "" {
		config.RootCAs = x509.NewCertPool()
		pem, err := os.ReadFile(s.CAFile)
		if err != nil || !config.RootCAs.AppendCertsFromPEM(pem) {
			return nil, overlay.Errorf(overlay.Invalid,
				"invalid CAFile in %s: no certificate found in %s (%v)", specFile, s.CAFile, err)
		}
	}

	if s.CertFile != "" {
		pair, err := tls.LoadX509KeyPair(s.CertFile, s.KeyFile)
		if err != nil {
			return nil, overlay.Errorf(overlay.Invalid,
				"failed to load the client certificate named in %s: %w", specFile, err)
		}
		config.Certificates = []tls.Certificate{pair}
	}
	return config, nil
}

func newPlugin(name, addr string, tlsConfig *tls.Config) (*Plugin, error) {
	u, err := url.Parse(addr)
	if err != nil || !slices.Contains([]string{"unix", "tcp", "http", "https"}, u.Scheme) {
		return nil, overlay.Errorf(overlay.Invalid,
			"plugin %s has invalid address %.60q; use unix:///path or tcp://host:port", name, addr)
	}

	transport := &http.Transport{DisableKeepAlives: true, TLSClientConfig: tlsConfig}
	p := &Plugin{
		Name:    name,
		url:     "http://" + u.Host,
		http:    &http.Client{Transport: transport},
		timeout: callTimeout,
	}
	switch u.Scheme {
	case "https":
		p.url = "https://" + u.Host
	case "unix":
		p.url = "http://plugin"
		transport.DialContext = httpjson.Unix(u.Path)
	}
	return p, nil
}
