/** A question to another thread. It is asked once for all who ask meanwhile: mailboxes have an end. */

export class Question<Answer> {
  #open: PromiseWithResolvers<Answer> | null = null;

  constructor(private readonly send: () => void) {}

  ask(): Promise<Answer> {
    if (this.#open === null) this.send();
    return (this.#open ??= Promise.withResolvers<Answer>()).promise;
  }

  answered(answer: Answer): void {
    this.#open?.resolve(answer);
    this.#open = null;
  }
}
