"""How a site joins an office with an invitation.

| module      | job                                                                 |
|-------------|---------------------------------------------------------------------|
| `messages`  | defines what the two send each other                                |
| `reception` | answers at the office, and signs the site's certificate             |
| `joining`   | leads the site through the steps below                              |
| `review`    | plans the first start of a site that has joined with rows           |
| `handover`  | turns a member of 0.7.0 into an edge node                           |
| `directory` | keeps what the site has got, in its data directory                  |

1. The site asks for the shared file, and describes its database.  The office decides from that which system it is; see
   `hub/schema/setup/site_admission.py`.  Neither side has written anything yet.
2. It stores a new private key.
3. It accepts.  The office stores the certificate, which uses the invitation up, and its hub gains the site.
   If the site has lost its former node, the office revokes that one first.
4. It stores the certificate, and last the file which says that it has joined.
5. If it has brought rows of its own, its node copies its bucket.  Its hub starts only once their plan is accepted.

The office answers a used invitation only for the key that has used it, so every step can be repeated.
"""
