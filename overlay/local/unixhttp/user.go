//go:build linux

package unixhttp

import (
	"fmt"
	"os"
	"os/user"
	"strconv"
	"strings"

	"github.com/heddle-net/heddle/internal/localuser"
)

// noLoginUID is the login UID of a process that does not belong to a login session.
const noLoginUID = "4294967295"

// user returns the accounts of the calling process.
func (c caller) user() (u localuser.User) {
	if !c.known {
		return u
	}
	uid := strconv.FormatUint(uint64(c.uid), 10)
	u.Name = accountName(uid)

	// The kernel keeps the login UID across sudo and su.
	login, err := os.ReadFile(fmt.Sprintf("/proc/%d/loginuid", c.pid))
	if id := string(login); err == nil && id != uid && id != noLoginUID {
		u.Login = accountName(id)
	} else if id := c.sudoUID(); id != "" && id != uid {
		u.Login = accountName(id)
	}
	return u
}

// sudoUID returns the user who started the caller with sudo, or "". It serves hosts that set no login UID, as when
// sshd does not use PAM. A process chooses its own environment, so only root's is trusted.
func (c caller) sudoUID() string {
	if c.uid != 0 {
		return ""
	}
	environ, _ := os.ReadFile(fmt.Sprintf("/proc/%d/environ", c.pid))
	for variable := range strings.SplitSeq(string(environ), "\x00") {
		id, found := strings.CutPrefix(variable, "SUDO_UID=")
		if _, err := strconv.ParseUint(id, 10, 32); found && err == nil {
			return id
		}
	}
	return ""
}

// accountName returns the name of the account with a numeric ID, or the ID if there is none.
func accountName(uid string) string {
	if account, err := user.LookupId(uid); err == nil {
		return account.Username
	}
	return uid
}
