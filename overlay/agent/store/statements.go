package store

import (
	"encoding/json"
	"runtime"

	"go.etcd.io/bbolt"
	"golang.org/x/sync/errgroup"

	"github.com/heddle-net/heddle/overlay/agent/records"
)

// loadStatements decodes the stored records in parallel, because there may be thousands and startup
// waits for them.
func loadStatements(tx *bbolt.Tx, to *[]records.Statement) error {
	var values [][]byte
	c := tx.Bucket(recordsBucket).Cursor()
	for k, v := c.First(); k != nil; k, v = c.Next() {
		values = append(values, v)
	}
	if len(values) == 0 {
		return nil
	}
	*to = make([]records.Statement, len(values))
	var g errgroup.Group
	n := runtime.GOMAXPROCS(0)
	for first := range n {
		g.Go(func() (err error) {
			for i := first; i < len(values) && err == nil; i += n {
				err = json.Unmarshal(values[i], &(*to)[i])
			}
			return err
		})
	}
	return g.Wait()
}
