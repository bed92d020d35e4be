# Changes the container app for an archive. It runs on the worker n4, after worker.sh.

heddle endpoint update app --rate-out 20mbit
heddle endpoint update app --tag-add web
heddle attach --container app --network back
