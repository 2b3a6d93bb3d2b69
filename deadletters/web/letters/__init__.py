"""The pages of dead letters.

Start with `listing`, the list of letters, and then `detail`, the page of one letter. `actions` has the views that act
on one letter, and `action_forms` has their forms. `rows` acts on one row of the list, and `bulk` on many letters.
`payload` edits payloads and purges letters.

Terms:

- An *action* is an entry of `deadletters.triage.letters.actions.ACTIONS`, such as recover or hold. A *triage action*
  changes columns of the letter, such as its status or owner.
- A form's *digest* is a hash of the letter's state when the page was rendered. The form submits it in a hidden field,
  so that the view can reject an action on a letter that has changed since.
- A *stream* is a sequence of messages that run in order. A letter can block its stream, so that the later messages
  wait. Giving up or purging the letter can remove the block. The messages that will then run are the *released*
  messages.
- A letter's *warnings* are reasons for caution that a user should read before recovering it.
"""
