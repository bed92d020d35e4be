package main

import (
	"bytes"
	"cmp"
	"fmt"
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

// backupFlags holds the flags of backup.
type backupFlags struct {
	secrets
	recipients           []age.Recipient
	plain, force, verify bool
	keep                 int
}

func backupCmd(c *cli) *cobra.Command {
	var f backupFlags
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
	f.flags(fs)
	repeatedFlag(fs, &f.recipients, "recipient", "age1...",
		"encrypt to this age public key instead of using a passphrase", parseRecipient)
	fs.BoolVar(&f.plain, "plain", false,
		"do not encrypt the backup; anyone who can read it can take over the cluster")
	fs.BoolVarP(&f.force, "force", "f", false, "overwrite FILE if it exists")
	fs.IntVar(&f.keep, "keep", 0,
		"if FILE is a directory, keep this `number` of the cluster's automatically named backups and delete older ones")
	fs.BoolVar(&f.verify, "verify", false,
		"check an existing backup and print a summary of it; works without a daemon")

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		path := args[0]
		if f.verify {
			return c.verifyBackup(path, f.secrets)
		}

		info, err := os.Stat(path)
		inDir := err == nil && info.IsDir()
		if err := f.validate(cmd, inDir); err != nil {
			return err
		}
		return c.backUp(cmd, path, inDir, f)
	}
	return cmd
}

// validate checks the flags for creating a backup.
func (f backupFlags) validate(cmd *cobra.Command, inDir bool) error {
	switch {
	case f.plain && (f.passphraseFile != "" || len(f.recipients) > 0):
		return usagef(cmd, "cannot use --plain with --passphrase-file or --recipient")
	case f.passphraseFile != "" && len(f.recipients) > 0:
		return usagef(cmd, "cannot use both --passphrase-file and --recipient")
	case f.identityFile != "":
		return usagef(cmd, "--identity requires --verify; to encrypt a backup, pass the public key to --recipient")
	case cmd.Flags().Changed("keep") && (f.keep < 1 || !inDir):
		return usagef(cmd, "--keep must be at least 1 and requires FILE to be a directory")
	}
	return nil
}

// verifyBackup reads a backup and prints a summary of it.
func (c *cli) verifyBackup(path string, s secrets) error {
	b, err := c.readBackup(path, s)
	if err != nil {
		return err
	}
	c.printBackupSummary(b)
	return nil
}

// backUp writes a backup to path or, if inDir is set, to an automatically named file in it.
func (c *cli) backUp(cmd *cobra.Command, path string, inDir bool, f backupFlags) error {
	snapshot, err := query(c, cmd, (*local.Client).Backup)
	if err != nil {
		return err
	}
	recipients, err := c.backupRecipients(f)
	if err != nil {
		return err
	}

	var file bytes.Buffer // buffered, so that a failure leaves no partial output
	header, err := backup.Write(&file, snapshot.State, thisVersion().Version, c.now(), recipients...)
	if err != nil {
		return err
	}
	if snapshot.Alone {
		c.warnNoLeader(snapshot.Age)
	}

	if path == "-" {
		_, err := file.WriteTo(c.out)
		return err
	}
	if inDir {
		path = filepath.Join(path, backupName(header))
	}
	if err := writeBytesAtomic(path, f.force, file.Bytes()); err != nil {
		return fmt.Errorf("failed to write backup: %w", err)
	}
	c.printf("%s contains a backup of cluster %.12s.\n", path, header.Cluster)

	if f.keep == 0 || snapshot.Alone {
		return nil // existing backups from other managers may be newer
	}
	return removeOldest(path, header, f.keep)
}

// backupRecipients returns the keys to encrypt a backup to. By default, that is a passphrase.
func (c *cli) backupRecipients(f backupFlags) ([]age.Recipient, error) {
	if f.plain || len(f.recipients) > 0 {
		return f.recipients, nil
	}

	passphrase, err := c.passphrase(f.passphraseFile, true)
	if err != nil {
		return nil, err
	}
	recipient, err := age.NewScryptRecipient(passphrase)
	if err != nil {
		return nil, err
	}
	return []age.Recipient{recipient}, nil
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
	cluster := regexp.QuoteMeta(shortID(h.Cluster))
	pattern := regexp.MustCompile(`^heddle-` + cluster + `-\d{8}T\d{6}Z\.backup$`)
	dir := filepath.Dir(newest)
	entries, err := os.ReadDir(dir) // sorted by name, and therefore by time
	if err != nil {
		return err
	}

	entries = slices.DeleteFunc(entries, func(e os.DirEntry) bool {
		isBackup := e.Type().IsRegular() && pattern.MatchString(e.Name())
		return !isBackup || e.Name() == filepath.Base(newest)
	})
	excess := max(0, len(entries)+1-keep)
	for _, old := range entries[:excess] {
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
	} else if s.passphraseFile == "-" {
		return b, overlay.Errorf(overlay.Invalid, "cannot read both the backup and its passphrase from stdin; use a file for one of them")
	}

	archive, err := backup.ReadHeader(in)
	if err != nil {
		return b, fmt.Errorf("%s: %w", path, err)
	}
	if archive.Lock == backup.Open && s != (secrets{}) {
		return b, overlay.Errorf(overlay.Denied, "%s is not encrypted, so anyone could have written it; if you trust it, omit --passphrase-file and --identity", path)
	}

	keys, err := s.identities(c, archive.Header)
	if err != nil {
		return b, err
	}
	b.Header = archive.Header
	if b.state, b.view, err = archive.Snapshot(keys...); err != nil {
		return b, fmt.Errorf("%s: %w", path, err)
	}
	return b, nil
}

// printBackupSummary prints a summary of a backup.
func (c *cli) printBackupSummary(b loadedBackup) {
	overview := b.view.Overview(c.now().Unix())
	c.printf("cluster    %s, epoch %d, revision %d\n", b.Cluster, b.Epoch, b.Revision)
	c.printf("created    %s, %s, by heddle %s\n", b.Made.Format(time.RFC3339), c.since(b.Made),
		b.Heddle)
	c.printf("encryption %s\n", map[backup.Lock]string{
		backup.Open: "none", backup.Passphrase: "passphrase", backup.Keys: "age keys",
	}[b.Lock])
	c.printf("managers   %s\n", strings.Join(overview.Managers, ", "))
	c.printf("workers    %s\n", cmp.Or(strings.Join(overview.Workers, ", "), "none"))
	c.printf("networks   %d\nservices   %d\n", overview.Networks, overview.Services)
	c.printf("tokens     %d valid for joining\n", overview.Tokens)
}
