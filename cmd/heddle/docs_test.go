package main

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

const docFile = "../../docs/cli.md"

// docs/cli.md is generated from the command tree by `go test ./cmd/heddle -update`.
func TestDocs(t *testing.T) {
	var b strings.Builder
	b.WriteString("# CLI reference\n\n" +
		"This page is generated from the help in `cmd/heddle` by `go test ./cmd/heddle -update`. Do not edit it.\n\n" +
		"- Flags can come before or after arguments.\n- Refer to a network, node, endpoint or service by name, ID or ID prefix.\n" +
		"- A workload can also be given as `NODE/NAME`, by its address, or by a DNS name such as an alias or `NAME.NETWORK`.\n" +
		"  Commands that change or remove a workload look only on their own node, and do not accept an alias.\n" +
		"- If a single-value flag is repeated, the last value is used and a warning is printed.\n" +
		"- `-f` is short for `--format`. In a command that has `--filter`, it is a filter if its value has the form `key=value`.\n" +
		"  In commands that remove or overwrite something, it is short for `--force`, and in `rollout` for `--file`.\n" +
		"- `heddle help labels` lists the [labels, endpoint options and `x-heddle` keys](configuration.md#labels).\n" +
		"- `heddle completion SHELL` prints a script for [tab completion](installing.md#shell-completion).\n" +
		"- Flags for addresses and subnets accept comma-separated lists.\n" +
		"- The exit code is 0 on success, 1 on failure and 2 for an invalid command line. `run` exits with its command's code,\n  and `apply --dry-run` with 3 if it would change something.\n- Errors go to stderr, one line each. `rollout` may add a failed container's log, or lines to paste into the Compose file.\n")
	root := (&cli{env: func(string) string { return "" }}).root()
	flags(&b, "Global flags:", root.PersistentFlags())
	document(&b, root)
	got := b.String()
	want, err := os.ReadFile(docFile)
	if err != nil && !*update {
		t.Fatal(err)
	}
	if got == string(want) {
		return
	}
	if *update {
		if err := os.WriteFile(docFile, []byte(got), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	t.Errorf("%s is out of date (regenerate it with go test ./cmd/heddle -update):\n%s", docFile, firstDifference(got, string(want)))
}

func document(b *strings.Builder, cmd *cobra.Command) {
	for _, sub := range cmd.Commands() {
		if sub.IsAdditionalHelpTopicCommand() {
			continue
		}
		if sub.HasSubCommands() {
			fmt.Fprintf(b, "\n## %s\n\n%s.\n", sub.CommandPath(), sub.Short)
			document(b, sub)
			continue
		}
		fmt.Fprintf(b, "\n%s %s\n\n", strings.Repeat("#", 1+strings.Count(sub.CommandPath(), " ")), sub.CommandPath())
		text := sub.Long
		if text == "" {
			text = sub.Short + "."
		}
		fmt.Fprintf(b, "%s\n\n```\n%s\n```\n", text, sub.UseLine())
		if sub.Example != "" {
			fmt.Fprintf(b, "\nExamples:\n\n```\n%s\n```\n", strings.ReplaceAll(strings.TrimSpace(sub.Example), "\n  ", "\n"))
		}
		flags(b, "Flags:", sub.LocalNonPersistentFlags())
	}
}

func flags(b *strings.Builder, title string, fs *pflag.FlagSet) {
	if fs.HasAvailableFlags() {
		plainSwitches(fs)
		fmt.Fprintf(b, "\n%s\n\n```\n%s```\n", title, fs.FlagUsages())
	}
}

// Every command has a summary, and the set of commands is as expected.
func TestCommands(t *testing.T) {
	var got []string
	var walk func(*cobra.Command)
	walk = func(cmd *cobra.Command) {
		for _, sub := range cmd.Commands() {
			if sub.Short == "" || strings.HasSuffix(sub.Short, ".") {
				t.Errorf("%s: short help %q", sub.CommandPath(), sub.Short)
			}
			if !sub.HasSubCommands() && !sub.IsAdditionalHelpTopicCommand() {
				got = append(got, commandName(sub))
			}
			walk(sub)
		}
	}
	walk((&cli{env: func(string) string { return "" }}).root())
	want := strings.Split("address create,address inspect,address ls,address rm,apply,attach,backup,ca rotate,cni install,context create,context ls,context rm,context show,context use,daemon,dashboard,detach,device add,device inspect,device ls,device rm,dial-stdio,docker uninstall,doctor,egress create,egress inspect,egress ls,egress rm,endpoint activate,endpoint drain,endpoint inspect,endpoint ls,endpoint update,events,export,flows,hook run,init,join,key rotate,leave,network connect,network create,network disconnect,network inspect,network ls,network prune,network rm,network update,node activate,node demote,node drain,node inspect,node ls,node promote,node rm,node update,podman install,policy apply,policy check,policy ls,policy rm,policy show,policy suggest,recover,resolve,restore,rollout,run,service create,service inspect,service ls,service ps,service rm,service update,status,support-bundle,swarm install,token create,token ls,token revoke,token rotate,trace,unlock,unlock-key,update,version,wireguard", ",")
	if !slices.Equal(got, want) {
		t.Errorf("got  %q\nwant %q", got, want)
	}
}

func TestHelpListsSwitchesWithoutValues(t *testing.T) {
	var out strings.Builder
	c := &cli{out: &out, err: &out, env: func(string) string { return "" }}
	c.run(t.Context(), []string{"status", "--help"})
	if help := out.String(); !strings.Contains(help, "--short ") || strings.Contains(help, "false") {
		t.Errorf("got this help:\n%s", help)
	}
}
