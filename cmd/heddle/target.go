package main

import (
	"cmp"
	"context"
	"errors"
	"net"
	"time"

	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
	"github.com/heddle-net/heddle/overlay/local/sshdial"
)

// target selects the daemon that a command connects to.
type target struct {
	env                  func(string) string
	contexts             contexts
	quiet                bool          // ssh must not prompt for a password
	cancelsRequests      bool          // the command needs a sshdial.Multiplexer
	minCompletionTimeout time.Duration // lower bound for the shell completion timeout

	flagSet       *pflag.FlagSet
	socket        string // socket of this host's daemon
	host, context string // values of --host and --context

	client    *local.Client // created on first use; all requests of a command share its connection
	firstConn chan net.Conn // holds the first SSH connection until the client takes it
	streams   *sshdial.Multiplexer
}

func (t *target) flags(fs *pflag.FlagSet) {
	t.flagSet = fs
	socket := cmp.Or(t.env("HEDDLE_SOCKET"), local.DefaultSocket)
	fs.StringVar(&t.socket, "socket", socket, "`path` of the daemon socket (env HEDDLE_SOCKET)")
	fs.Lookup("socket").DefValue = local.DefaultSocket
	fs.StringVarP(&t.host, "host", "H", "",
		"`url` of the daemon to connect to: ssh://user@host or unix://path (env HEDDLE_HOST)")
	fs.StringVar(&t.context, "context", "",
		"`name` of the context to use (env HEDDLE_CONTEXT)")
}

// addHostShorthand adds -H to a command whose own --host flag hides the global one.
func (t *target) addHostShorthand(fs *pflag.FlagSet) {
	fs.StringVarP(&t.host, "daemon-host", "H", "",
		"`url` of the daemon to connect to, like --host in other commands")
}

// selectedHost returns the address of the selected daemon.
func (t *target) selectedHost() (sshdial.Host, error) {
	name, err := t.contextInUse()
	switch {
	case err != nil:
		return sshdial.Host{}, err
	case name != defaultContext || t.context != "":
		return t.contextHost(name)
	case t.host != "":
		return sshdial.Parse("--host", t.host)
	case t.env("HEDDLE_HOST") != "" && !t.flagSet.Changed("socket"):
		return sshdial.Parse("HEDDLE_HOST", t.env("HEDDLE_HOST"))
	}
	return sshdial.Host{Socket: t.socket}, nil
}

// contextInUse returns the name of the selected context. The precedence is Docker's: flags,
// HEDDLE_HOST (or HEDDLE_SOCKET), HEDDLE_CONTEXT, then `heddle context use`. A setting that names a
// daemon directly selects the default context.
func (t *target) contextInUse() (string, error) {
	hasSocket, hasHost, hasContext := t.flagSet.Changed("socket"), t.host != "", t.context != ""
	if (hasHost && hasContext) || (hasSocket && (hasHost || hasContext)) {
		err := errors.New("cannot use more than one of --host, --context and --socket")
		return "", &usageError{err: err, cmd: "heddle"}
	}

	switch {
	case hasContext:
		return t.context, nil
	case hasHost, hasSocket, t.env("HEDDLE_HOST") != "", t.env("HEDDLE_SOCKET") != "":
		return defaultContext, nil
	case t.env("HEDDLE_CONTEXT") != "":
		return t.env("HEDDLE_CONTEXT"), nil
	}
	return t.contexts.current()
}

func (t *target) contextHost(name string) (sshdial.Host, error) {
	if name == defaultContext {
		return sshdial.Host{Socket: t.socket}, nil
	}
	return t.contexts.host(name)
}

// daemon returns a client for the selected daemon. Over SSH it connects immediately, so that
// progress output cannot overwrite ssh's password prompt.
func (t *target) daemon(ctx context.Context) (*local.Client, error) {
	if t.client != nil {
		t.client.Stale, t.client.Waiting, t.client.Warn, t.client.Note, t.client.Replied = nil, nil, nil, nil, nil
		return t.client, nil
	}

	host, err := t.selectedHost()
	if err != nil {
		return nil, err
	}
	if host.SSH == "" {
		t.client = local.NewClient(host.Socket)
		return t.client, nil
	}

	dial := func(ctx context.Context) (net.Conn, error) { return host.Dial(ctx, t.quiet) }
	if t.cancelsRequests {
		t.streams = &sshdial.Multiplexer{Host: host}
		dial = t.streams.Dial
	}
	conn, err := dial(ctx)
	if err != nil {
		return nil, err
	}
	t.firstConn = make(chan net.Conn, 1)
	t.firstConn <- conn
	t.client = local.NewClientBy(func(ctx context.Context, _, _ string) (net.Conn, error) {
		select {
		case conn := <-t.firstConn:
			return conn, nil
		default:
			return dial(ctx)
		}
	})
	return t.client, nil
}

// close closes the connection to the daemon.
func (t *target) close() {
	if t.client != nil {
		t.client.Close()
	}
	select {
	case conn := <-t.firstConn:
		conn.Close()
	default:
	}
	if t.streams != nil {
		t.streams.Close()
	}
}

// requireLocal returns an error if the selected daemon is remote. what names the operation.
func (t *target) requireLocal(what string) error {
	host, err := t.selectedHost()
	if err != nil || host.SSH == "" {
		return err
	}
	return overlay.Errorf(overlay.Unsupported,
		"%s works only on the local host, but the selected daemon is %s; log in to that host, or use --context %s for this one",
		what, host, defaultContext)
}
