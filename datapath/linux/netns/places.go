package netns

import (
	"os"
	"strings"

	"github.com/heddle-net/heddle/datapath"
)

// Places says where the namespaces are that a datapath.NS means. The zero value is a daemon's own
// host.
type Places struct {
	Host  string // path of the host's; "" is the daemon's own
	Named Dir    // what stands for Run; "" is that
}

// Path is where a namespace is.
func (p Places) Path(ns datapath.NS) string {
	name, named := strings.CutPrefix(ns.Path, string(Run)+"/")
	switch {
	case ns.Path == "" && p.Host == "":
		return "/proc/thread-self/ns/net"
	case ns.Path == "":
		return p.Host
	case named && p.Named != "":
		return p.Named.Path(name)
	}
	return ns.Path
}

// Open opens a namespace, as Open does.
func (p Places) Open(ns datapath.NS) (*os.File, error) { return Open(p.Path(ns), ns.Inode) }

// Do runs fn in a namespace, which nothing keeps open afterwards.
func (p Places) Do(ns datapath.NS, fn func() error) error {
	f, err := p.Open(ns)
	if err != nil {
		return err
	}
	defer f.Close()
	return Do(f, fn)
}

// OwnName is the name of a namespace in Run that may be heddle's.
func OwnName(ns datapath.NS) (name string, ok bool) {
	name, ok = strings.CutPrefix(ns.Path, string(Run)+"/")
	return name, ok && ns.Inode == 0 && name != "" && !strings.Contains(name, "/")
}
