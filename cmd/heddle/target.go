package main

import (
	"cmp"
	"context"
	"errors"
	"net"
	"time"

	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/internal/sshdial"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

// target is whose daemon the command line asks.
type target struct {
	env      func(string) string
	contexts contexts
	quiet    bool          // ssh asks nobody for a password
	patience time.Duration // with a daemon that is asked for names by TAB, at least

	flagSet       *pflag.FlagSet
	socket        string // of this host's daemon
	host, context string // as the flags have them

	client *local.Client // once there is one: all calls of a command share its connection
	first  chan net.Conn // through ssh, until the client takes it
}

func (t *target) flags(fs *pflag.FlagSet) {
	t.flagSet = fs
	socket := cmp.Or(t.env("HEDDLE_SOCKET"), local.DefaultSocket)
	fs.StringVar(&t.socket, "socket", socket, "`path` of the daemon's socket (HEDDLE_SOCKET)")
	fs.Lookup("socket").DefValue = local.DefaultSocket
	fs.StringVarP(&t.host, "host", "H", "",
		"`url` of the daemon to ask: ssh://user@host or unix://path (HEDDLE_HOST)")
	fs.StringVar(&t.context, "context", "",
		"`name` of the context whose daemon is asked (HEDDLE_CONTEXT)")
}

// hostLetter adds -H to a verb that has a --host of its own.
func (t *target) hostLetter(fs *pflag.FlagSet) {
	fs.StringVarP(&t.host, "daemon-host", "H", "", "`url` of the daemon to ask")
	fs.Lookup("daemon-host").Hidden = true
}

// chosen is the host whose daemon is asked.
func (t *target) chosen() (sshdial.Host, error) {
	name, err := t.contextInUse()
	switch {
	case err != nil:
		return sshdial.Host{}, err
	case name != thisHost || t.context != "":
		return t.contextHost(name)
	case t.host != "":
		return sshdial.Parse("--host", t.host)
	case t.env("HEDDLE_HOST") != "" && !t.flagSet.Changed("socket"):
		return sshdial.Parse("HEDDLE_HOST", t.env("HEDDLE_HOST"))
	}
	return sshdial.Host{Socket: t.socket}, nil
}

// contextInUse goes through what says whom to ask, in Docker's order: flags, HEDDLE_HOST,
// HEDDLE_CONTEXT, `heddle context use`. HEDDLE_SOCKET stands where HEDDLE_HOST does. What names a
// daemon itself is of the context of this host.
func (t *target) contextInUse() (string, error) {
	socket := t.flagSet.Changed("socket")
	switch {
	case t.host != "" && t.context != "", socket && t.host+t.context != "":
		return "", &usageError{errors.New("--host, --context and --socket exclude each other; use one of them"), "heddle"}
	case t.context != "":
		return t.context, nil
	case t.host != "", socket, t.env("HEDDLE_HOST") != "", t.env("HEDDLE_SOCKET") != "":
		return thisHost, nil
	}
	return cmp.Or(t.env("HEDDLE_CONTEXT"), t.contexts.current()), nil
}

func (t *target) contextHost(name string) (sshdial.Host, error) {
	if name == thisHost {
		return sshdial.Host{Socket: t.socket}, nil
	}
	return t.contexts.host(name)
}

// daemon is a client of the daemon that the command line asks. It has a connection where ssh makes
// it: ssh may ask for a password, which nothing else may write over.
func (t *target) daemon(ctx context.Context) (*local.Client, error) {
	if t.client != nil {
		t.client.Stale, t.client.Waiting = nil, nil
		return t.client, nil
	}
	host, err := t.chosen()
	if err != nil {
		return nil, err
	}
	if host.SSH == "" {
		t.client = local.NewClient(host.Socket)
		return t.client, nil
	}
	conn, err := host.Dial(ctx, t.quiet)
	if err != nil {
		return nil, err
	}
	t.first = make(chan net.Conn, 1)
	t.first <- conn
	t.client = local.NewClientBy(func(ctx context.Context, _, _ string) (net.Conn, error) {
		select {
		case conn := <-t.first:
			return conn, nil
		default:
			return host.Dial(ctx, t.quiet)
		}
	})
	return t.client, nil
}

// hangUp ends the connection of a command.
func (t *target) hangUp() {
	if t.client != nil {
		t.client.Close()
	}
	select {
	case conn := <-t.first:
		conn.Close()
	default:
	}
}

// needsHost refuses what works on this host alone, where another one is asked.
func (t *target) needsHost(what string) error {
	host, err := t.chosen()
	if err != nil || host.SSH == "" {
		return err
	}
	return overlay.Errorf(overlay.Unsupported, "%s needs the host itself, and this would ask %s; log in there, or add --context %s for this host", what, host, thisHost)
}
