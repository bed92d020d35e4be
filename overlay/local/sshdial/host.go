// Package sshdial connects to the heddle daemon on another host through the system's ssh client. On
// the remote host, `heddle dial-stdio` proxies ssh's stdin and stdout to the daemon's socket.
package sshdial

import (
	"cmp"
	"net"
	"net/netip"
	"net/url"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// Host is the address of a daemon.
type Host struct {
	Socket string // socket path on that host; "" for the default
	SSH    string // [user@]host, as passed to ssh; "" for the local host
	Port   string // SSH port; "" to use ssh's configuration
	text   string // the URL that was parsed
}

// Parse parses ssh://[USER@]HOST[:PORT][/SOCKET] or unix://SOCKET. option names the source of text
// in errors.
func Parse(option, text string) (h Host, err error) {
	invalid := func(reason string) (Host, error) {
		return Host{}, overlay.Errorf(overlay.Invalid,
			"invalid %s %q: %s; expected ssh://user@host or unix:///run/heddle/heddle.sock",
			option, text, reason)
	}

	if path, ok := strings.CutPrefix(text, "unix://"); ok {
		if !strings.HasPrefix(path, "/") {
			return invalid("the socket path must be absolute")
		}
		return Host{Socket: path}, nil
	}

	u, err := url.Parse(text)
	switch {
	case err != nil || u.Scheme != "ssh":
		return invalid("not a daemon URL")
	case u.Hostname() == "":
		return invalid("missing or malformed host")
	case u.RawQuery != "" || u.Fragment != "":
		return invalid("a query or fragment is not allowed")
	}

	h = Host{
		SSH:    u.Hostname(),
		Port:   u.Port(),
		Socket: strings.TrimSuffix(u.Path, "/"),
		text:   text,
	}
	if u.User != nil {
		if _, hasPassword := u.User.Password(); hasPassword {
			return Host{}, overlay.Errorf(overlay.Invalid,
				"%s contains a password, which other users could read; omit it, and ssh will prompt for it", option)
		}
		h.SSH = u.User.Username() + "@" + h.SSH
	}
	if strings.HasPrefix(h.SSH, "-") || strings.ContainsFunc(h.SSH+h.Socket, isSpaceOrControl) {
		return invalid("missing or malformed host")
	}
	return h, nil
}

// ParseName parses [USER@]HOST[:PORT].
func ParseName(option, s string) (Host, error) {
	address := strings.TrimPrefix(s, "ssh://")
	hostname := address[strings.LastIndex(address, "@")+1:]
	if ip, _ := netip.ParseAddr(hostname); ip.Is6() {
		address = strings.TrimSuffix(address, hostname) + "[" + hostname + "]"
	}

	host, err := Parse(option, "ssh://"+address)
	if err != nil || strings.Contains(address, "://") || strings.HasPrefix(host.Hostname(), "-") {
		// Only the host is shown, because the rest may hold a password.
		return host, overlay.Errorf(overlay.Invalid, "invalid %s entry for %q: expected [user@]host[:port]", option, hostname)
	}
	return host, nil
}

func isSpaceOrControl(r rune) bool { return r <= ' ' || r == 0x7f }

// String returns the host in the form that Parse accepts.
func (h Host) String() string {
	if h.SSH == "" {
		return "unix://" + h.Socket
	}
	return h.text
}

// Name returns a remote host in the form that ParseName accepts.
func (h Host) Name() string { return strings.TrimPrefix(h.String(), "ssh://") }

// Hostname returns the host without the user.
func (h Host) Hostname() string { return h.SSH[strings.LastIndex(h.SSH, "@")+1:] }

// Override returns h with the user, port and socket of other, where it has them.
func (h Host) Override(other Host) Host {
	if strings.Contains(other.SSH, "@") {
		h.SSH = other.SSH
	}
	h.Port, h.Socket = cmp.Or(other.Port, h.Port), cmp.Or(other.Socket, h.Socket)

	user := strings.TrimSuffix(h.SSH, h.Hostname())
	h.text = "ssh://" + user + strings.TrimSuffix(net.JoinHostPort(h.Hostname(), h.Port), ":") + h.Socket
	return h
}
