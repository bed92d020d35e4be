// Package sshdial reaches the heddle daemon of another host, by the system's own ssh. On the far
// side `heddle dial-stdio` joins ssh's stdin and stdout to the daemon's socket.
package sshdial

import (
	"net/url"
	"strings"

	"github.com/heddle-net/heddle/overlay"
)

// Host is where a daemon is asked.
type Host struct {
	Socket string // its path there; "" is the usual one
	SSH    string // [user@]host, as ssh takes it; "" is this host
	Port   string // of ssh; "" is what ssh's configuration says
	text   string // that was parsed
}

// Parse reads ssh://[USER@]HOST[:PORT][/SOCKET] or unix://SOCKET. option is named in its errors.
func Parse(option, text string) (h Host, err error) {
	refused := func(why string) (Host, error) {
		return Host{}, overlay.Errorf(overlay.Invalid,
			"%s %q %s; write it as ssh://user@host or unix:///run/heddle/heddle.sock",
			option, text, why)
	}
	if path, ok := strings.CutPrefix(text, "unix://"); ok {
		if !strings.HasPrefix(path, "/") {
			return refused("has no path that begins with /")
		}
		return Host{Socket: path}, nil
	}
	u, err := url.Parse(text)
	switch {
	case err != nil || u.Scheme != "ssh":
		return refused("is no address of a daemon")
	case u.Hostname() == "":
		return refused("names no host")
	case u.RawQuery != "" || u.Fragment != "":
		return refused("has more than a host and a path")
	}
	h = Host{
		SSH: u.Hostname(), Port: u.Port(), Socket: strings.TrimSuffix(u.Path, "/"), text: text,
	}
	if u.User != nil {
		if _, has := u.User.Password(); has {
			return Host{}, overlay.Errorf(overlay.Invalid, "%s has a password, which others can read there; leave it out, ssh asks for it", option)
		}
		h.SSH = u.User.Username() + "@" + h.SSH
	}
	if strings.HasPrefix(h.SSH, "-") || strings.ContainsFunc(h.SSH+h.Socket, isControl) {
		return refused("names no host")
	}
	return h, nil
}

func isControl(r rune) bool { return r <= ' ' || r == 0x7f }

// String is the host as Parse reads it.
func (h Host) String() string {
	if h.SSH == "" {
		return "unix://" + h.Socket
	}
	return h.text
}
