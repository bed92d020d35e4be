package main

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

// How long names are waited for when TAB is pressed. People notice 50 ms, of which the start of the
// program takes most.
const (
	completionTime = 10 * time.Millisecond
	sshTime        = time.Second // where ssh asks another host's daemon
)

// lister asks the daemon for what a word may be.
type lister func(context.Context, *local.Client) ([]string, error)

// argumentNames are for the words by which usage lines call arguments, flagNames for flags.
var (
	argumentNames = map[string]lister{
		"NETWORK": networkNames, "NODE": nodeNames, "SERVICE": serviceNames,
		"ENDPOINT": endpointNames, "ID": tokenIDs,
	}
	flagNames = map[string]lister{
		"network": networkNames, "network-add": networkNames, "network-rm": networkNames,
		"service": serviceNames,
	}
)

// workloadNames are for commands whose NAME is a workload that exists.
var workloadNames = map[string]lister{
	"detach": ownEndpointNames, "network connect": ownEndpointNames,
	"network disconnect": ownEndpointNames, "resolve": endpointNames,
}

// flagValues are the values of flags that have few. With nil the help has them: active|pause|drain.
var flagValues = map[string][]string{
	"role": nil, "availability": nil, "endpoint-mode": nil, "format": nil,
	"driver": {
		overlay.DriverOverlay, overlay.DriverBridge, overlay.DriverMacvlan, overlay.DriverIPvlan,
	},
	"log-level": {"debug", "info", "warn", "error"},
	"scope":     {overlay.ScopeCluster, overlay.ScopeNode},
}

// complete has TAB offer names and values. Other commands don't wait until that is prepared.
func (t *target) complete(root *cobra.Command) {
	verbs := slices.Clone(root.Commands()) // without those that cobra adds
	root.PersistentPreRun = func(cmd *cobra.Command, _ []string) {
		if cmd.Name() == cobra.ShellCompRequestCmd {
			t.offer(root, verbs)
		}
	}
}

// offer gives a command, and those below it, what TAB offers. Without a daemon that is nothing.
func (t *target) offer(cmd *cobra.Command, below []*cobra.Command) {
	for _, sub := range below {
		t.offer(sub, sub.Commands())
	}
	ofShell := strings.Contains(cmd.Use, "FILE") || strings.Contains(cmd.Use, "CMD")
	if !cmd.HasSubCommands() && len(cmd.ValidArgs) == 0 && !ofShell {
		cmd.ValidArgsFunction = t.completeArgument
	}
	give := func(f *pflag.Flag) {
		kind, _ := pflag.UnquoteUsage(f)
		if kind == "file" || kind == "directory" || strings.HasPrefix(kind, "path") {
			return // the shell completes them
		}
		_ = cmd.RegisterFlagCompletionFunc(f.Name, func( // fails where the verb has its own
			cmd *cobra.Command, _ []string, begun string,
		) ([]string, cobra.ShellCompDirective) {
			return beginning(begun, t.valuesOf(cmd, f.Name, kind))
		})
	}
	cmd.Flags().VisitAll(give)
	cmd.PersistentFlags().VisitAll(give)
}

// valuesOf are those that a flag may have.
func (t *target) valuesOf(cmd *cobra.Command, flag, kind string) []string {
	values, few := flagValues[flag]
	switch {
	case flag == "context":
		return append(t.contexts.names(), thisHost)
	case few && values == nil:
		return slices.DeleteFunc(strings.Split(kind, "|"),
			func(v string) bool { return v == strings.ToUpper(v) })
	case few:
		return values
	}
	return t.names(cmd, flagNames[flag])
}

// completeArgument offers what the argument behind args may be.
func (t *target) completeArgument(
	cmd *cobra.Command, args []string, begun string,
) (names []string, _ cobra.ShellCompDirective) {
	usage, _, _ := strings.Cut(cmd.Use, " -")
	words := strings.Fields(usage)[1:]
	i := min(len(args), len(words)-1)
	if i < 0 || i < len(args) && !strings.HasSuffix(words[i], "...") {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	switch word := strings.TrimSuffix(words[i], "..."); {
	case word != "NAME":
		names = t.names(cmd, argumentNames[word])
	case verb(cmd) == "context use", verb(cmd) == "context rm":
		names = append(t.contexts.names(), thisHost)
	default:
		names = t.names(cmd, workloadNames[verb(cmd)])
	}
	names = slices.DeleteFunc(names, func(n string) bool { return slices.Contains(args, n) })
	return beginning(begun, names)
}

// beginning are the words that go on from what is typed, and no files.
func beginning(typed string, words []string) ([]string, cobra.ShellCompDirective) {
	words = slices.DeleteFunc(slices.Clone(words),
		func(w string) bool { return !strings.HasPrefix(w, typed) })
	return words, cobra.ShellCompDirectiveNoFileComp
}

// names asks for them, if there is something to ask for. Where the managers take long, it is what
// the daemon holds itself. Nobody is told what fails.
func (t *target) names(cmd *cobra.Command, list lister) []string {
	host, err := t.chosen()
	if list == nil || err != nil {
		return nil
	}
	patience := completionTime
	if host.SSH != "" {
		patience = sshTime
	}
	ctx, cancel := context.WithTimeout(cmd.Context(), max(patience, t.patience))
	defer cancel()
	t.quiet = true
	client, err := t.daemon(ctx)
	if err != nil {
		return nil
	}
	held := make(chan []string, 1)
	if host.SSH == "" {
		go func() {
			own := local.NewClient(host.Socket)
			defer own.Close()
			own.Stale = func(overlay.Copy) {}
			names, _ := list(ctx, own)
			held <- names
		}()
	} else {
		held <- nil
	}
	names, err := list(ctx, client)
	if own := <-held; err != nil {
		names = own
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// rowNames makes a lister of a call that lists rows.
func rowNames[T any](
	list func(*local.Client, context.Context) ([]T, error), name func(T) string,
) lister {
	return func(ctx context.Context, cl *local.Client) (names []string, _ error) {
		rows, err := list(cl, ctx)
		for _, r := range rows {
			names = append(names, name(r))
		}
		return names, err
	}
}

func endpointName(e overlay.Endpoint) string { return e.Name }

var (
	networkNames = rowNames((*local.Client).Networks,
		func(r overlay.NetworkRow) string { return r.Name })
	nodeNames = rowNames((*local.Client).Nodes,
		func(r overlay.NodeRow) string { return r.Name })
	serviceNames = rowNames((*local.Client).Services,
		func(r overlay.ServiceRow) string { return r.Name })
	tokenIDs = rowNames((*local.Client).Tokens,
		func(r overlay.TokenRow) string { return r.ID })
	endpointNames = rowNames(func(cl *local.Client, ctx context.Context) (
		[]overlay.Endpoint, error,
	) {
		return cl.Endpoints(ctx, false)
	}, endpointName)
	ownEndpointNames = rowNames(func(cl *local.Client, ctx context.Context) (
		[]overlay.Endpoint, error,
	) {
		return cl.Endpoints(ctx, true)
	}, endpointName)
)
