package support

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// commandTimeout bounds each command.
const commandTimeout = 5 * time.Second

// maxNamespaces limits how many of heddle's namespaces are dumped. Each takes several commands.
const maxNamespaces = 40

// Host returns the parts that need no daemon. The files in dataDir are listed, but not read.
func Host(dataDir string) []Part {
	parts := []Part{
		{Name: "system.txt", Read: readFiles("/etc/os-release", "/proc/version", "/proc/loadavg",
			"/proc/meminfo", "/proc/uptime", "/proc/sys/net/netfilter/nf_conntrack_count",
			"/proc/sys/net/netfilter/nf_conntrack_max")},
		{Name: "heddle.toml", Read: readFiles("/etc/heddle/heddle.toml")},
		{Name: "files.txt", Read: runCommands("ls -lR "+dataDir, "df -h "+dataDir)},
		{Name: "log.txt", KeepTail: true, Read: runCommands(
			"journalctl --no-pager -o short-iso-precise -n 20000 --since -2days -u heddle")},
		{Name: "kernel-log.txt", KeepTail: true, Read: runCommands("dmesg --ctime")},
		{Name: "processes.txt", Read: runCommands("ps -eo pid,ppid,stat,rss,etime,wchan:20,args")},
		{Name: "sysctl.txt", Read: runCommands("sysctl -a -r " +
			`^net\.(ipv[46]\.(ip_forward|conf|neigh)|bridge|core|netfilter)`)},
		{Name: "sockets.txt", Read: runCommands("ss -tulpn")},
		{Name: "host-network.txt", Read: runCommands(networkCommands("")...)},
		{Name: "host-rules.txt", Read: runCommands("nft list ruleset")},
	}

	paths, _ := filepath.Glob("/run/netns/heddle-*")
	for _, path := range paths[:min(len(paths), maxNamespaces)] {
		name := filepath.Base(path)
		parts = append(parts, Part{
			Name: "namespaces/" + name + ".txt",
			Read: runCommands(append(networkCommands(name), "ip netns exec "+name+" nft list ruleset")...),
		})
	}
	return parts
}

// networkCommands returns the commands that dump the interfaces and tables of a namespace, or of the host.
func networkCommands(namespace string) (out []string) {
	netnsFlag := ""
	if namespace != "" {
		netnsFlag = "-n " + namespace + " "
	}

	for _, c := range []string{
		"ip %s-d -s link", "ip %saddress", "ip %sroute show table all", "ip %srule",
		"ip %sneighbor", "bridge %sfdb",
	} {
		out = append(out, fmt.Sprintf(c, netnsFlag))
	}
	return out
}

// readFiles returns a reader that concatenates files, each under a heading. Missing files are skipped.
func readFiles(paths ...string) func(context.Context) ([]byte, error) {
	return func(context.Context) (out []byte, err error) {
		for _, path := range paths {
			text, readErr := os.ReadFile(path)
			if errors.Is(readErr, fs.ErrNotExist) {
				continue
			}
			out = fmt.Appendf(out, "# %s\n", path)
			out = append(out, text...)
			err = errors.Join(err, readErr)
		}
		return out, err
	}
}

// runCommands returns a reader that runs commands in order, without a shell, and collects their
// output.
func runCommands(lines ...string) func(context.Context) ([]byte, error) {
	return func(ctx context.Context) (out []byte, errs error) {
		for _, line := range lines {
			out = fmt.Appendf(out, "# %s\n", line)
			words := strings.Fields(line)
			text, err := run(ctx, words)
			out = append(out, text...)
			if err != nil {
				errs = errors.Join(errs, fmt.Errorf("%s: %w", words[0], err))
			}
			if ctx.Err() != nil {
				break
			}
		}
		return out, errs
	}
}

// run runs a command and returns its combined output. readAll truncates it later.
func run(ctx context.Context, words []string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, commandTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, words[0], words[1:]...)
	cmd.Env = slices.Concat(os.Environ(), []string{"LC_ALL=C"})
	cmd.WaitDelay = time.Second // a child may hold the pipe

	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	err := cmd.Run()
	return out.Bytes(), err
}
