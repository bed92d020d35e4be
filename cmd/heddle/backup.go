package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"filippo.io/age"
	"github.com/spf13/cobra"

	"github.com/heddle-net/heddle/cluster/backup"
	"github.com/heddle-net/heddle/cluster/state"
	"github.com/heddle-net/heddle/overlay"
	"github.com/heddle-net/heddle/overlay/local"
)

// backupRequest is what the flags of backup say.
type backupRequest struct {
	secrets
	recipients           []age.Recipient
	plain, force, verify bool
	keep                 int
}

func backupCmd(c *cli) *cobra.Command {
	var r backupRequest
	cmd := &cobra.Command{
		Use: "backup FILE", Short: "Write all that the managers agree on into a file",
		Args: oneArg("FILE"),
		Long: `Write all that the managers agree on into one file: networks, addresses, services, nodes, tokens
and the cluster's keys. "heddle restore" makes a cluster of it again. Run it on a manager. FILE is
encrypted with a passphrase, or for the owners of public keys of age; - is stdout. In a directory
the file gets a name with the cluster and the time.`,
	}
	fs := cmd.Flags()
	r.flags(fs)
	repeated(fs, &r.recipients, "recipient", "age1...",
		"encrypt for the owner of a public key of age, not with a passphrase", recipient)
	fs.BoolVar(&r.plain, "plain", false, "do not encrypt: who can read FILE owns the cluster")
	fs.BoolVar(&r.force, "force", false, "replace FILE if it is there")
	fs.IntVar(&r.keep, "keep", 0, "where FILE is a directory: remove the oldest backups of this cluster that were named so, and keep this `number`")
	fs.BoolVar(&r.verify, "verify", false, "read FILE, and say what it holds; needs no daemon")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		dir, err := os.Stat(args[0])
		inDir := err == nil && dir.IsDir()
		switch {
		case r.verify:
			b, err := c.readBackup(args[0], r.secrets)
			if err == nil {
				c.describe(b)
			}
			return err
		case r.plain && (r.passphrase != "" || len(r.recipients) > 0):
			return usagef(cmd, "--plain does not encrypt; leave it out, or the key")
		case r.passphrase != "" && len(r.recipients) > 0:
			return usagef(cmd, "--passphrase-file and --recipient exclude each other")
		case r.identity != "":
			return usagef(cmd, "--identity is for --verify; use --recipient with the public key")
		case fs.Changed("keep") && (r.keep < 1 || !inDir):
			return usagef(cmd, "--keep needs a number above 0, and a directory in place of FILE")
		}
		return c.backUp(cmd, args[0], inDir, r)
	}
	return cmd
}

// backUp makes a backup at a path, or below it with a name of its own.
func (c *cli) backUp(cmd *cobra.Command, path string, inDir bool, r backupRequest) error {
	b, err := ask(c, cmd, func(ctx context.Context, cl *local.Client) (overlay.Backup, error) {
		return cl.Backup(ctx)
	})
	if err != nil {
		return err
	}
	if !r.plain && len(r.recipients) == 0 {
		text, err := c.passphrase(r.passphrase, true)
		if err != nil {
			return err
		}
		to, err := age.NewScryptRecipient(text)
		if err != nil {
			return err
		}
		r.recipients = []age.Recipient{to}
	}
	var file bytes.Buffer // so that nothing is begun that can't be ended
	h, err := backup.Write(&file, b.State, thisVersion().Version, c.now(), r.recipients...)
	if err != nil {
		return err
	}
	if b.Alone {
		c.noteAlone(b.Age)
	}
	if path == "-" {
		_, err := file.WriteTo(c.out)
		return err
	}
	if inDir {
		path = filepath.Join(path, backupName(h))
	}
	if err := newFile(path, r.force, func(w io.Writer) error {
		_, err := w.Write(file.Bytes())
		return err
	}); err != nil {
		return fmt.Errorf("no backup was written: %w", err)
	}
	c.printf("%s has cluster %.12s.\n", path, h.Cluster)
	if r.keep == 0 || b.Alone {
		return nil // what other managers gave may be newer
	}
	return removeOldest(path, h, r.keep)
}

// noteAlone says how old a backup may be that no leader gave.
func (c *cli) noteAlone(since time.Duration) {
	heard := "has not heard of one since its start"
	if since >= 0 {
		heard = "heard of one " + rough(since) + " ago"
	}
	c.note("no leader of the managers answers: the backup has what this manager knows, which %s",
		heard)
}

const backupTime = "20060102T150405Z"

// backupName is how a backup is named in a directory: by cluster and time.
func backupName(h backup.Header) string {
	return fmt.Sprintf("heddle-%.12s-%s.backup", h.Cluster, h.Made.Format(backupTime))
}

// removeOldest leaves so many of a cluster's backups beside the newest, which counts.
func removeOldest(newest string, h backup.Header, keep int) error {
	named := regexp.MustCompile(fmt.Sprintf(`^heddle-%s-\d{8}T\d{6}Z\.backup$`,
		regexp.QuoteMeta(h.Cluster[:min(12, len(h.Cluster))])))
	dir := filepath.Dir(newest)
	all, err := os.ReadDir(dir) // sorted by name, and so by time
	if err != nil {
		return err
	}
	all = slices.DeleteFunc(all, func(e os.DirEntry) bool {
		return !e.Type().IsRegular() || !named.MatchString(e.Name()) ||
			e.Name() == filepath.Base(newest)
	})
	for _, old := range all[:max(0, len(all)-keep+1)] {
		if err := os.Remove(filepath.Join(dir, old.Name())); err != nil {
			return err
		}
	}
	return nil
}

// readable is a backup that was read whole.
type readable struct {
	backup.Header
	state []byte
	view  *state.View
}

// readBackup reads a file, or stdin with -.
func (c *cli) readBackup(path string, s secrets) (b readable, err error) {
	in := c.in
	if path != "-" {
		file, err := os.Open(path)
		if err != nil {
			return b, err
		}
		defer file.Close()
		in = file
	} else if s.passphrase == "-" {
		return b, overlay.Errorf(overlay.Invalid, "the backup and its passphrase can't both come from stdin; name a file for one of them")
	}
	f, err := backup.ReadHeader(in)
	if err != nil {
		return b, fmt.Errorf("%s: %w", path, err)
	}
	if f.Lock == backup.Open && s != (secrets{}) {
		return b, overlay.Errorf(overlay.Denied, "%s is not encrypted, so anybody may have written it; leave out the key if you know who did", path)
	}
	keys, err := s.open(c, f.Header)
	if err != nil {
		return b, err
	}
	b.Header = f.Header
	if b.state, b.view, err = f.Snapshot(keys...); err != nil {
		return b, fmt.Errorf("%s: %w", path, err)
	}
	return b, nil
}

// describe prints what a backup holds.
func (c *cli) describe(b readable) {
	o := b.view.Overview(c.now().Unix())
	c.printf("cluster    %s, epoch %d, revision %d\n", b.Cluster, b.Epoch, b.Revision)
	c.printf("made       %s, %s, by heddle %s\n", b.Made.Format(time.RFC3339), c.since(b.Made),
		b.Heddle)
	c.printf("opened by  %s\n", map[backup.Lock]string{
		backup.Open: "anybody", backup.Passphrase: "its passphrase", backup.Keys: "keys of age",
	}[b.Lock])
	c.printf("managers   %s\n", strings.Join(o.Managers, ", "))
	c.printf("workers    %s\n", cmp.Or(strings.Join(o.Workers, ", "), "none"))
	c.printf("networks   %d\nservices   %d\n", o.Networks, o.Services)
	c.printf("tokens     %d by which hosts can join\n", o.Tokens)
}
