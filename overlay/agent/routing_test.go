package agent

import (
	"net/netip"

	"github.com/heddle-net/heddle/datapath"
	"github.com/heddle-net/heddle/overlay/agent/observer"
	"github.com/heddle-net/heddle/overlay/observed"
)

func (*fakeEnv) WatchRouting(datapath.NS, func()) observer.Namespace { return emptyNamespace{} }

func (*fakeEnv) ForeignRoutes(datapath.NS) ([]datapath.Route, error) { return nil, nil }

type emptyNamespace struct{}

func (emptyNamespace) Read() (observed.Kernel, error)       { return observed.Kernel{Known: true}, nil }
func (emptyNamespace) Exit(netip.Addr) (string, netip.Addr) { return "", netip.Addr{} }
func (emptyNamespace) Keep(observed.Hop) error              { return nil }
func (emptyNamespace) Release(bool, []string) error         { return nil }
func (emptyNamespace) Close()                               {}
