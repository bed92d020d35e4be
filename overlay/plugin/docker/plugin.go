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

// Places are where programs that speak the protocol are found. Copies share what is known of
// those that hang.
type Places struct {
	sockets string   // directory of NAME.sock
	specs   []string // directories of NAME.spec and NAME.json, which say where a program listens
	hung    *hung
}

// NewPlaces are a directory of sockets, and directories of files that say where programs listen.
func NewPlaces(sockets string, specs ...string) Places {
	return Places{sockets, specs, &hung{since: map[string]time.Time{}}}
}

// EnginePlaces are where Docker's engine looks.
func EnginePlaces() Places {
	return NewPlaces("/run/docker/plugins", "/etc/docker/plugins", "/usr/lib/docker/plugins")
}

// Plugin is a network driver, or IPAM driver, of others. heddle asks it as Docker's engine does.
type Plugin struct {
	Name string
	url  string
	http *http.Client
	hung *hung
	// the file of the CA that is to have signed its certificate; "" is any of the host's
	ca   string
	lend Capabilities // of an IPAM driver

	patience time.Duration // for one answer
}

// Find looks for a plugin that implements a protocol: "NetworkDriver" or "IpamDriver".
func (p Places) Find(ctx context.Context, name, protocol string) (*Plugin, error) {
	plugin, err := p.named(name)
	if err != nil {
		return nil, err
	}
	plugin.hung = p.hung
	ctx, cancel := context.WithTimeout(ctx, helloTime)
	defer cancel()
	var has struct{ Implements []string }
	if err := plugin.call(ctx, "Plugin.Activate", nil, &has); err != nil {
		return nil, err
	}
	if !slices.Contains(has.Implements, protocol) {
		return nil, overlay.Errorf(overlay.Unsupported,
			"the plugin %s is no %s, but %s; use another", name, protocol,
			strings.Join(has.Implements, " and "))
	}
	if protocol == "IpamDriver" { // which may be older than this question
		if err := plugin.call(ctx, "IpamDriver.GetCapabilities", nil, &plugin.lend); overlay.KindOf(
			err,
		) == overlay.Unavailable {
			return nil, err
		}
	}
	return plugin, nil
}

// named finds the plugin by its files.
func (p Places) named(name string) (*Plugin, error) {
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
				return described(name, filepath.Join(dir, file+".json"), b)
			}
		}
	}
	// of plugins that the engine runs, by their IDs
	managed, _ := filepath.Glob(filepath.Join(p.sockets, "*", name+".sock"))
	switch len(managed) {
	case 0:
		return nil, overlay.Errorf(overlay.NotFound,
			"driver %q is none of heddle's (overlay, bridge, macvlan, ipvlan, host, none), and no Docker plugin of that name is in %s or %s; start it, or use another", name,
			p.sockets, strings.Join(p.specs, " or "))
	case 1:
		return newPlugin(name, "unix://"+managed[0], nil)
	}
	return nil, overlay.Errorf(overlay.Invalid,
		"%d plugins that Docker runs have a socket %s.sock (%s); disable all but one with `docker plugin disable`", len(managed), name,
		strings.Join(managed, ", "))
}

// described is the plugin that a JSON file tells of.
func described(name, file string, b []byte) (*Plugin, error) {
	var d struct {
		Addr      string
		TLSConfig struct {
			InsecureSkipVerify        bool
			CAFile, CertFile, KeyFile string
		}
	}
	if err := json.Unmarshal(b, &d); err != nil {
		return nil, overlay.Errorf(overlay.Invalid, "%s does not say where the plugin %s is: %w",
			file, name, err)
	}
	if !strings.HasPrefix(d.Addr, "https://") {
		return newPlugin(name, d.Addr, nil)
	}
	c := &tls.Config{
		InsecureSkipVerify: d.TLSConfig.InsecureSkipVerify,
	} //nolint:gosec // as its operator wrote
	if f := d.TLSConfig.CAFile; f != "" {
		pem, err := os.ReadFile(f)
		if c.RootCAs = x509.NewCertPool(); err != nil || !c.RootCAs.AppendCertsFromPEM(pem) {
			return nil, overlay.Errorf(overlay.Invalid,
				"%s names the CA %s, which has no certificate (%v)", file, f, err)
		}
	}
	if d.TLSConfig.CertFile != "" {
		pair, err := tls.LoadX509KeyPair(d.TLSConfig.CertFile, d.TLSConfig.KeyFile)
		if err != nil {
			return nil, overlay.Errorf(overlay.Invalid,
				"%s names a certificate that can't be used: %w", file, err)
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
			"the plugin %s is said to be at %.60q; write unix:///path or tcp://host:port", name,
			addr)
	}
	t := &http.Transport{DisableKeepAlives: true, TLSClientConfig: c}
	p := &Plugin{
		Name: name, url: "http://" + u.Host, http: &http.Client{Transport: t}, patience: callTime,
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
