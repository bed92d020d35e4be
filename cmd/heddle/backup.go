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

// backupRequest holds the flags of backup.
type backupRequest struct {
	secrets
	recipients           []age.Recipient
	plain, force, verify bool
	keep                 int
}

func backupCmd(c *cli) *cobra.Command {
	var r backupRequest
	cmd := &cobra.Command{
		Use: "backup FILE", Short: "Back up the cluster state to a file",
		Args: oneArg("FILE"),
		Long: `Back up the cluster state to a file: networks, addresses, services, nodes, join
tokens and the cluster's keys. Run this command on a manager. Use "heddle
restore" to recreate the cluster from the backup.

The backup is encrypted with a passphrase, or to age public keys with
--recipient. If FILE is -, it is written to stdout. If FILE is a directory, the
backup is created in it and named after the cluster and the time.`,
	}
	fs := cmd.Flags()
	r.flags(fs)
	repeatedFlag(fs, &r.recipients, "recipient", "age1...",
		"encrypt to this age public key instead of using a passphrase", parseRecipient)
	fs.BoolVar(&r.plain, "plain", false, "do not encrypt the backup; anyone who can read it can take over the cluster")
	fs.BoolVarP(&r.force, "force", "f", false, "overwrite FILE if it exists")
	fs.IntVar(&r.keep, "keep", 0, "if FILE is a directory, keep this `number` of the cluster's automatically named backups and delete older ones")
	fs.BoolVar(&r.verify, "verify", false, "check an existing backup and print a summary of it; works without a daemon")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		dir, err := os.Stat(args[0])
		inDir := err == nil && dir.IsDir()
		switch {
		case r.verify:
			b, err := c.readBackup(args[0], r.secrets)
			if err == nil {
				c.printBackupSummary(b)
			}
			return err
		case r.plain && (r.passphrase != "" || len(r.recipients) > 0):
			return usagef(cmd, "cannot use --plain with --passphrase-file or --recipient")
		case r.passphrase != "" && len(r.recipients) > 0:
			return usagef(cmd, "cannot use both --passphrase-file and --recipient")
		case r.identity != "":
			return usagef(cmd, "--identity requires --verify; to encrypt a backup, pass the public key to --recipient")
		case fs.Changed("keep") && (r.keep < 1 || !inDir):
			return usagef(cmd, "--keep must be at least 1 and requires FILE to be a directory")
		}
		return c.backUp(cmd, args[0], inDir, r)
	}
	return cmd
}

// backUp writes a backup to path or, if inDir is set, to an automatically named file in it.
func (c *cli) backUp(cmd *cobra.Command, path string, inDir bool, r backupRequest) error {
	b, err := callDaemon(c, cmd, func(ctx context.Context, cl *local.Client) (overlay.Backup, error) {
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
		recipient, err := age.NewScryptRecipient(text)
		if err != nil {
			return err
		}
		r.recipients = []age.Recipient{recipient}
	}
	var file bytes.Buffer // buffered, so that a failure leaves no partial output
	h, err := backup.Write(&file, b.State, thisVersion().Version, c.now(), r.recipients...)
	if err != nil {
		return err
	}
	if b.Alone {
		c.warnNoLeader(b.Age)
	}
	if path == "-" {
		_, err := file.WriteTo(c.out)
		return err
	}
	if inDir {
		path = filepath.Join(path, backupName(h))
	}
	if err := writeFileAtomic(path, r.force, func(w io.Writer) error {
		_, err := w.Write(file.Bytes())
		return err
	}); err != nil {
		return fmt.Errorf("failed to write backup: %w", err)
	}
	c.printf("%s contains a backup of cluster %.12s.\n", path, h.Cluster)
	if r.keep == 0 || b.Alone {
		return nil // existing backups from other managers may be newer
	}
	return removeOldest(path, h, r.keep)
}

// warnNoLeader warns that a backup taken without a Raft leader may be out of date.
func (c *cli) warnNoLeader(since time.Duration) {
	lastContact := "none since it started"
	if since >= 0 {
		lastContact = "last " + roughDuration(since) + " ago"
	}
	c.note("no Raft leader is reachable, so the backup contains this manager's own state (leader contact: %s)",
		lastContact)
}

const backupTimeLayout = "20060102T150405Z"

// backupName returns the file name for a backup in a directory.
func backupName(h backup.Header) string {
	return fmt.Sprintf("heddle-%.12s-%s.backup", h.Cluster, h.Made.Format(backupTimeLayout))
}

// removeOldest deletes the cluster's oldest backups so that keep of them remain, including newest.
func removeOldest(newest string, h backup.Header, keep int) error {
	pattern := regexp.MustCompile(fmt.Sprintf(`^heddle-%s-\d{8}T\d{6}Z\.backup$`,
		regexp.QuoteMeta(h.Cluster[:min(12, len(h.Cluster))])))
	dir := filepath.Dir(newest)
	all, err := os.ReadDir(dir) // sorted by name, and therefore by time
	if err != nil {
		return err
	}
	all = slices.DeleteFunc(all, func(e os.DirEntry) bool {
		return !e.Type().IsRegular() || !pattern.MatchString(e.Name()) ||
			e.Name() == filepath.Base(newest)
	})
	for _, old := range all[:max(0, len(all)-keep+1)] {
		if err := os.Remove(filepath.Join(dir, old.Name())); err != nil {
			return err
		}
	}
	return nil
}

// loadedBackup is a backup that has been read, decrypted and parsed.
type loadedBackup struct {
	backup.Header
	state []byte
	view  *state.View
}

// readBackup reads a backup from a file, or from stdin if path is "-".
func (c *cli) readBackup(path string, s secrets) (b loadedBackup, err error) {
	in := c.in
	if path != "-" {
		file, err := os.Open(path)
		if err != nil {
			return b, err
		}
		defer file.Close()
		in = file
	} else if s.passphrase == "-" {
		return b, overlay.Errorf(overlay.Invalid, "cannot read both the backup and its passphrase from stdin; use a file for one of them")
	}
	f, err := backup.ReadHeader(in)
	if err != nil {
		return b, fmt.Errorf("%s: %w", path, err)
	}
	if f.Lock == backup.Open && s != (secrets{}) {
		return b, overlay.Errorf(overlay.Denied, "%s is not encrypted, so anyone could have written it; if you trust it, omit --passphrase-file and --identity", path)
	}
	keys, err := s.identities(c, f.Header)
	if err != nil {
		return b, err
	}
	b.Header = f.Header
	if b.state, b.view, err = f.Snapshot(keys...); err != nil {
		return b, fmt.Errorf("%s: %w", path, err)
	}
	return b, nil
}

// printBackupSummary prints a summary of a backup.
func (c *cli) printBackupSummary(b loadedBackup) {
	o := b.view.Overview(c.now().Unix())
	c.printf("cluster    %s, epoch %d, revision %d\n", b.Cluster, b.Epoch, b.Revision)
	c.printf("created    %s, %s, by heddle %s\n", b.Made.Format(time.RFC3339), c.since(b.Made),
		b.Heddle)
	c.printf("encryption %s\n", map[backup.Lock]string{
		backup.Open: "none", backup.Passphrase: "passphrase", backup.Keys: "age keys",
	}[b.Lock])
	c.printf("managers   %s\n", strings.Join(o.Managers, ", "))
	c.printf("workers    %s\n", cmp.Or(strings.Join(o.Workers, ", "), "none"))
	c.printf("networks   %d\nservices   %d\n", o.Networks, o.Services)
	c.printf("tokens     %d valid for joining\n", o.Tokens)
}
