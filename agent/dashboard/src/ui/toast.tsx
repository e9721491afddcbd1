// A short confirmation, which screen readers announce.
import { Store, useStore } from "../store";

const message = new Store("");
let timer: number | undefined;

export function toast(text: string) {
  message.set(text);
  clearTimeout(timer);
  timer = window.setTimeout(() => message.set(""), 4000);
}

export const Toast = () => (
  <div class="toast" role="status">
    {useStore(message)}
  </div>
);
